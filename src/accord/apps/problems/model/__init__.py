"""The values and pure rules of problems, courses and scores, which all other parts of the app share."""
