// Starts the page of a script or a seed, which holds its recordings as JSON.

const [outline, runs] = JSON.parse(document.getElementById("data").textContent);
document.title = `${outline.title} · Quorate`;
d3.select("h1").text(outline.title);
d3.select("#introduction").text(outline.introduction);
d3.select("#setup").text(setupOf(outline));
showDiagram(outline, runs);
