"""The Kubernetes objects that the steps create, and accessors for their metadata."""

import base64
import random


def random_text(size_bytes, seed=0):
    """Returns text that hardly compresses, and that is the same for the same arguments."""
    return base64.b64encode(random.Random(seed).randbytes(size_bytes))[:size_bytes].decode()


def config_map(name, text="text"):
    return {"metadata": {"name": name}, "data": {"text": text}}


def secret(name, text):
    return {"metadata": {"name": name}, "data": {"text": base64.b64encode(text.encode()).decode()}}


def pod_template(name):
    pod = {"metadata": {"labels": {"app": name}}, "spec": {"containers": [{"name": "main", "image": "unused"}]}}
    return {"metadata": {"name": name}, "template": pod}


def event(name, namespace):
    return {"metadata": {"name": name}, "involvedObject": {"kind": "Pod", "namespace": namespace, "name": name}}


def label(value):
    """Returns a patch that changes any object."""
    return {"metadata": {"labels": {"changed": value}}}


def name_of(item):
    return item["metadata"]["name"]


def version_of(item):
    """Returns the resourceVersion of an object or a list, which is a revision of the store."""
    return int(item["metadata"]["resourceVersion"])
