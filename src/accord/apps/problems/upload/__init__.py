"""Upload a problem package in the browser: ``accord problem push``, with the reading done in a sandbox."""
