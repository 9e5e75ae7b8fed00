name: Bug report
description: Report incorrect behavior of the cache, a client or the operator
body:
  - type: textarea
    id: what
    attributes:
      label: Actual and expected behavior
      description: Include the commands that reproduce the problem, if you can.
    validations:
      required: true
  - type: textarea
    id: doctor
    attributes:
      label: Output of `infinicache doctor`
      description: If you can, also attach the file from `infinicache doctor --archive report.tar.gz`.
  - type: input
    id: version
    attributes:
      label: Version
      description: "The output of `infinicache --version`, and your Kubernetes and Knative versions."
    validations:
      required: true
