"""The labels of an evaluation's batches. Those of its tasks are in ``accord.grader.verdicts.outcomes``."""

BATCH_LABELS = {"app": "eval"}
KS_LABEL = "k"
"""The label of a batch with the values of k that were asked for, separated by commas."""
SAMPLE_COUNT_LABEL = "samples"
"""The label of a batch with the number of all samples, some of which a cancelled batch may lack."""
BASE_LABEL = "base"
"""The label of a batch whose tasks have EvalPlus's base inputs as their first test case."""
DATASET_LABEL = "dataset"
