name: Feature
description: You have a job that Accord cannot do, or does poorly.
labels: [enhancement]
body:
  - type: textarea
    id: job
    attributes:
      label: What do you want to get done?
      description: Describe the job and its size. docs/limitations.md lists the known gaps.
    validations:
      required: true
  - type: textarea
    id: today
    attributes:
      label: How do you do it today?
      description: Name the tool, client or file format. Accord prefers to support what you already use.
