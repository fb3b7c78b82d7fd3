// Applies the chosen theme before the first paint. Without a choice, the page follows the operating system.
document.documentElement.dataset.theme = localStorage.getItem('dohle.theme') ?? '';
