// Fills in the token from a link such as /sign-in#TOKEN. Browsers never send the fragment, so it stays out of logs.
(() => {
  const token = decodeURIComponent(window.location.hash.slice(1));
  if (!token) return;
  document.getElementById("token").value = token;
  window.history.replaceState(null, "", window.location.pathname + window.location.search);
})();
