"""Problems and courses: stored test cases, submissions to them, and scores."""
