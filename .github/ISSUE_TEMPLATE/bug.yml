name: Bug report
description: Something does not work as the manual says.
body:
  - type: markdown
    attributes:
      value: Report a vulnerability privately instead, as SECURITY.md describes.
  - type: textarea
    id: problem
    attributes:
      label: What happened
      description: The commands that you ran, what they printed, and what you expected.
    validations:
      required: true
  - type: textarea
    id: doctor
    attributes:
      label: Output of `stratavore --version` and `stratavore doctor`
      description: Remove any host names and addresses that you do not want to publish.
      render: text
    validations:
      required: true
  - type: textarea
    id: bundle
    attributes:
      label: Logs
      description: >-
        For a problem with a node or a host, attach the archive that `stratavore doctor --bundle` writes.
        It contains no secrets or conversations.
