# Argo CD runs the chart's hooks in the PreSync phase of every full sync. A selective sync skips them.
apiVersion: argoproj.io/v1alpha1
kind: Application
metadata:
  name: rhio
  namespace: argocd
spec:
  project: default
  source:
    repoURL: https://git.example.org/rhio.git
    targetRevision: main
    path: charts/rhio
    helm:
      releaseName: rhio
      valuesObject:
        image: { repository: registry.example.org/rhio, tag: 0.7.0 }
        replicaCount: 2
        config:
          publish:
            nats_subjects:
              - { subject: "meters.>", stream: meters }
  destination:
    server: https://kubernetes.default.svc
    namespace: messaging
  syncPolicy:
    automated: { prune: true, selfHeal: true }
    syncOptions: [CreateNamespace=true]
