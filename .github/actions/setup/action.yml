name: Set up
description: Installs Rust and the tools, and restores the compiled dependencies
runs:
  using: composite
  steps:
    - uses: dtolnay/rust-toolchain@1.95.0
      with:
        components: clippy, rustfmt
    - uses: taiki-e/install-action@v2
      with:
        tool: cargo-nextest,cargo-deny@0.19.0
    - uses: Swatinem/rust-cache@v2
      with:
        cache-directories: ~/.cache/quorate
    - run: scripts/install-deps
      shell: bash
