"""Problems and courses: stored test cases, submissions to them, and scores.

There is one directory per subject, and each uses the same file names for the parts that it has:

=======================  ====================================================================
``model``                values and pure rules
``handler``              runs in the judicator: implements ``interface`` on the store
``schemas``              the requests and responses of the HTTP API
``services``             the operations, which the endpoints share. They check the caller
``api, pages, cli``      the endpoints. Only ``gateway_extension`` and ``commands`` import them
=======================  ====================================================================
"""
