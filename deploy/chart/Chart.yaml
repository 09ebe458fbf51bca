apiVersion: v2
name: quorate
description: A replicated key-value store with interchangeable consensus engines and etcd's API
version: 0.2.0
appVersion: 0.2.0
# The pods need the `sleep` action of lifecycle hooks.
kubeVersion: ">=1.30.0-0"
