name: First run on real hardware
description: Skein worked, or did not work, on your GPU, Mac, Windows machine or cluster
body:
  - type: markdown
    attributes:
      value: >-
        Skein's tests only simulate or emulate these machines, so a success is as useful as a failure.
        An issue is public. Remove secrets, host names and private data from what you paste.
  - type: dropdown
    id: hardware
    attributes:
      label: Where you ran Skein
      multiple: true
      options: [NVIDIA GPU, Mac, Windows, SSH hosts, Slurm, Kubernetes]
    validations:
      required: true
  - type: textarea
    id: doctor
    attributes:
      label: Output of `skein --version` and `skein doctor`
      description: >-
        On a GPU, run `skein doctor --device cuda`. On a cluster, run `skein doctor` on one of the hosts that train.
        If `skein` does not start, paste the output of `dotnet --info` instead.
      render: text
    validations:
      required: true
  - type: textarea
    id: training
    attributes:
      label: A training command and its output
      description: >-
        For example, `skein train digits --workers 2`. On a GPU, run `skein bench train --device cuda`.
        On a cluster, give your `skein submit` command.
      render: text
    validations:
      required: true
  - type: textarea
    id: surprises
    attributes:
      label: What failed or surprised you
