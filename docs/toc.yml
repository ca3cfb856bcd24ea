# The site's side bar. Pages are listed under their first heading.
- name: Overview
  href: README.md
- name: Start
  items:
    - href: start/install.md
    - href: start/first-run.md
    - href: start/csharp.md
    - href: start/your-model.md
    - href: start/migrating.md
    - href: start/glossary.md
- name: Tasks
  items:
    - href: tasks/tables.md
    - href: tasks/features.md
    - href: tasks/holding-out.md
    - href: tasks/models.md
    - href: tasks/text.md
    - href: tasks/pretraining.md
    - href: tasks/prompts.md
    - href: tasks/images.md
    - href: tasks/scans.md
    - href: tasks/segmentation.md
    - href: tasks/forecasts.md
    - href: tasks/anomalies.md
    - href: tasks/recommendations.md
    - href: tasks/tuning.md
- name: Your own model
  items:
    - href: own-model/distributed-loop.md
    - href: own-model/data.md
    - href: own-model/loops.md
    - href: own-model/workloads.md
    - href: own-model/saving.md
- name: Scale
  items:
    - href: scale/strategies.md
    - href: scale/large-models.md
    - href: scale/slow-networks.md
    - href: scale/parameter-servers.md
    - href: scale/clusters.md
    - href: scale/storage.md
    - href: scale/gpus.md
- name: Operate
  items:
    - href: operate/failures.md
    - href: operate/long-runs.md
    - href: operate/nightly.md
    - href: operate/monitoring.md
    - href: operate/troubleshooting.md
- name: Deploy
  items:
    - href: deploy/export.md
    - href: deploy/serve.md
    - href: deploy/video.md
    - href: deploy/chat.md
    - href: deploy/gguf.md
- name: Federate
  items:
    - href: federate/simulate.md
    - href: federate/coordinate.md
    - href: federate/join.md
    - href: federate/own-program.md
    - href: federate/standing.md
    - href: federate/personal.md
    - href: federate/segmentation.md
    - href: federate/privacy.md
- name: Reference
  items:
    - name: Commands
      href: reference/commands/toc.yml
      topicHref: reference/commands.md
    - href: reference/notices.md
    - href: reference/errors.md
    - href: reference/json.md
    - href: reference/environment.md
    - href: reference/recipes.md
    - href: reference/recipe-defaults.md
    - href: reference/data-formats.md
    - href: reference/stored-formats.md
    - href: reference/onnx-export.md
    - href: reference/limits.md
    - href: reference/trainer.md
    - href: reference/loop-checks.md
    - href: reference/strategy-loop.md
    - href: reference/collectives.md
    - href: reference/support-matrix.md
    - href: reference/security.md
    - href: reference/privacy.md
- name: Project
  items:
    - href: benchmarks.md
    - href: upgrade.md
    - href: architecture.md
    - href: contributing/testing.md
    - href: contributing/extending.md
