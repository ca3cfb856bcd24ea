# The site's side bar. Pages are listed under their first heading.
- name: Overview
  href: README.md
- name: Tutorials
  items:
    - href: tutorials/first-run.md
    - href: tutorials/train-your-model.md
    - href: tutorials/from-pytorch.md
    - href: tutorials/federated-hospitals.md
    - href: tutorials/federated-recommender.md
    - href: tutorials/federated-mobile.md
    - href: tutorials/federated-language-model.md
- name: How-to guides
  items:
    - href: how-to/install.md
    - href: how-to/upgrade.md
    - href: how-to/load-data.md
    - href: how-to/use-callbacks.md
    - href: how-to/custom-loop.md
    - href: how-to/save-a-model.md
    - href: how-to/train-a-language-model.md
    - href: how-to/choose-a-strategy.md
    - href: how-to/run-on-a-cluster.md
    - href: how-to/compress-gradients.md
    - href: how-to/checkpoint-and-resume.md
    - href: how-to/elastic-training.md
    - href: how-to/inject-faults.md
    - href: how-to/monitor-a-run.md
    - href: how-to/debug-a-run.md
    - href: how-to/simulate-federation.md
    - href: how-to/deploy-federation.md
    - href: how-to/configure-privacy.md
- name: Reference
  items:
    - href: reference/cli.md
    - href: reference/trainer.md
    - href: reference/environment.md
    - href: reference/errors.md
    - href: reference/run-directory.md
    - href: reference/checkpoint-format.md
    - href: reference/support-matrix.md
    - href: reference/benchmarks.md
    - href: reference/glossary.md
- name: Explanation
  items:
    - href: explanation/data-parallel.md
    - href: explanation/sharded.md
    - href: explanation/pipeline.md
    - href: explanation/tensor-parallel.md
    - href: explanation/local-sgd.md
    - href: explanation/gossip.md
    - href: explanation/parameter-server.md
    - href: explanation/architecture.md
    - href: explanation/collectives.md
    - href: explanation/planner-model.md
    - href: explanation/native-memory.md
    - href: explanation/security.md
    - href: explanation/privacy-model.md
- href: decisions/README.md
