"""The website: server-rendered pages that work without JavaScript.

Pages call the same functions as the API, so they grant no more access than the user's token.
"""

API_HOME_TEMPLATE = "{% include 'api_start.html' %}"
"""The page at ``/api/``. Replaces the OpenAPI library's page, which uses inline scripts."""
API_BROWSER_TEMPLATE = "{% include 'api_browser.html' %}"
"""The page at ``/api/swagger``."""
