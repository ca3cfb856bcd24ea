name: Bug
description: Skein fails, hangs, gives a wrong result or prints a misleading message
body:
  - type: markdown
    attributes:
      value: >-
        An issue is public. Remove secrets, host names and private data from what you paste.
        Report a vulnerability or a privacy leak privately instead, on this repository's Security tab.
  - type: textarea
    id: command
    attributes:
      label: What you ran
      description: The command, or the smallest program that shows the problem. Say how many workers and machines it used.
      render: shell
    validations:
      required: true
  - type: textarea
    id: result
    attributes:
      label: What happened, and what you expected
      description: Paste the last lines of the output. If the job has a run directory, add the output of `skein diagnose RUN`.
    validations:
      required: true
  - type: textarea
    id: doctor
    attributes:
      label: Output of `skein --version` and `skein doctor`
      description: If `skein` does not start, paste the output of `dotnet --info` instead.
      render: text
    validations:
      required: true
