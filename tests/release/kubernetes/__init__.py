"""The Helm chart on real kubelets."""
