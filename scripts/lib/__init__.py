"""Modules that the scripts and the Kubernetes tests share."""
