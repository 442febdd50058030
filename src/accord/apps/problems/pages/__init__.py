"""The web pages of problems and courses. One page may use several of the app's other packages."""
