// Creates content in an application, and checks that it is there. Called by software.py as
// `node content.mjs PROJECT URL SCREENSHOT STEP…`, in the directory that has the browser tests' packages.
import assert from 'node:assert/strict';
import { createRequire } from 'node:module';

const { chromium } = createRequire(`${process.cwd()}/`)('playwright-core');
const [project, baseURL, shot, ...steps] = process.argv.slice(2);
const TITLE = 'Written before the power cut';
const PASSWORD = 'correct-horse-battery-9';
// Text goes to the database's volume, and an upload to the application's.
const FILE = { name: 'kept.txt', mimeType: 'text/plain', buffer: Buffer.from('An uploaded file') };

const browser = await chromium.launch({
  executablePath: process.env.CHROMIUM || '/usr/bin/chromium',
  args: ['--disable-quic', '--disable-background-networking', '--disable-component-update', '--disable-sync'],
});
const page = await browser.newPage({ baseURL, reducedMotion: 'reduce' });
page.setDefaultTimeout(45_000);
await page.route(url => url.origin !== baseURL, route => route.abort());

async function submit(fields, button) {
  for (const [selector, value] of Object.entries(fields)) await page.fill(selector, value);
  await Promise.all([page.waitForEvent('load'), page.click(button)]);
}

async function shows(path, text) {
  await page.goto(path);
  assert((await page.innerText('body')).includes(text), `${path} does not show "${text}"`);
}

async function servesFile(url) {
  const response = await page.request.get(url);
  assert(FILE.buffer.equals(await response.body()), `${url} is not the uploaded file: status ${response.status()}`);
}

const projects = {
  wordpress: {
    async create() {
      await page.goto('/wp-admin/install.php?step=1', { waitUntil: 'networkidle' });
      await submit({ '#weblog_title': 'Blog', '#user_login': 'admin', '#pass1': PASSWORD, '#admin_email': 'admin@blog.test' }, '#submit');
      // The form moves the focus a moment after it has loaded.
      await page.goto('/wp-login.php', { waitUntil: 'networkidle' });
      await submit({ '#user_login': 'admin', '#user_pass': PASSWORD }, '#wp-submit');
      await page.goto('/wp-admin/media-new.php?browser-uploader');
      await page.setInputFiles('#async-upload', FILE);
      await submit({}, '#html-upload');
      await page.goto('/wp-admin/post-new.php');
      await page.click('.components-modal__header button');
      await page.fill('.editor-post-title__input', TITLE);
      await page.click('.editor-post-publish-panel__toggle');
      await page.click('.editor-post-publish-panel .editor-post-publish-button');
      await page.waitForSelector('.post-publish-panel__postpublish');
    },
    async check() {
      await shows('/', TITLE);
      const [upload] = await (await page.request.get('/?rest_route=/wp/v2/media')).json();
      await servesFile(upload.source_url);
    },
  },
  redmine: {
    async create() {
      await page.goto('/login');
      await submit({ '#username': 'admin', '#password': 'admin' }, '#login-submit');
      await submit({ '#password': 'admin', '#new_password': PASSWORD, '#new_password_confirmation': PASSWORD }, '[name=commit]');
      await page.goto('/admin');
      await submit({}, '.nodata [name=commit]');
      await page.goto('/projects/new');
      await submit({ '#project_name': 'Shop', '#project_identifier': 'shop' }, '[name=commit]');
      await page.goto('/projects/shop/issues/new');
      await page.setInputFiles('.file_selector', FILE);
      await page.waitForFunction(() => document.querySelector('.attachments_fields .token')?.value);
      await submit({ '#issue_subject': TITLE }, '[name=commit]');
    },
    async check() {
      await shows('/issues/1', TITLE);
      await servesFile(`/attachments/download/1/${FILE.name}`);
    },
  },
  changedetection: {
    async create() {
      await page.goto('/');
      await submit({ '#url': 'http://shop.test/before-the-power-cut' }, 'role=button[name="Watch"]');
    },
    check: () => shows('/', 'shop.test/before-the-power-cut'),
  },
};

try {
  for (const step of steps) await projects[project][step]();
} catch (error) {
  console.error(error.message);
  process.exitCode = 1;
} finally {
  await page.screenshot({ path: shot, fullPage: true });
  await browser.close();
}
