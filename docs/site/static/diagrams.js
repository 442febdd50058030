// Draws the page's mermaid code blocks. The library has 3 MB, so only pages with a diagram load it.
// The Makefile adds it to the site. If it could not be downloaded, the diagrams stay text.

const blocks = document.querySelectorAll(".highlight-mermaid");

async function drawDiagrams() {
  mermaid.initialize({ startOnLoad: false, theme: "neutral" });
  for (const [index, block] of blocks.entries()) {
    const { svg } = await mermaid.render(`diagram-${index}`, block.textContent);
    block.className = "diagram";
    block.innerHTML = svg;
  }
}

if (blocks.length) {
  const script = document.createElement("script");
  script.src = new URL("mermaid.js", import.meta.url);
  script.addEventListener("load", drawDiagrams);
  document.head.append(script);
}
