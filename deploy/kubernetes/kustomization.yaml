# kubectl apply -k deploy/kubernetes
#
# Put your image's name and tag here. docs/howto/administration/containers.md tells more.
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
    newTag: latest
