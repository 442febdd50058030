# kubectl apply -k deploy/kubernetes
#
# Set your image's name here. See docs/howto/administration/containers.md.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: accord
resources:
  - namespace.yaml
  - judicators.yaml
  - executors.yaml
  - gateways.yaml
  - network.yaml
  - scaling.yaml
images:
  - name: accord
    newName: registry.example/accord
    newTag: 0.4.0
