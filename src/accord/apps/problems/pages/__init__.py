"""The web pages of problems and courses. A page may combine the services of several subjects."""
