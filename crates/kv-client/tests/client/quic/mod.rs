mod node;
mod outcomes;
mod watches;
