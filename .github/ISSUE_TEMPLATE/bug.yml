name: Bug
description: Accord fails, gives a wrong verdict, or differs from its documentation or from an API that it implements.
labels: [bug]
body:
  - type: markdown
    attributes:
      value: >-
        Report a sandbox escape or a leak privately, as SECURITY.md describes.
        Remove tokens and hidden test cases from what you paste.
  - type: textarea
    id: steps
    attributes:
      label: Steps to reproduce
      description: The smallest program and the commands or requests that show it.
    validations:
      required: true
  - type: textarea
    id: result
    attributes:
      label: What happened, and what did you expect?
      description: For a task, include the output of `accord show ID`.
    validations:
      required: true
  - type: textarea
    id: environment
    attributes:
      label: Environment
      description: The output of `accord --version` and, on the server, of `accord doctor`.
      render: text
    validations:
      required: true
