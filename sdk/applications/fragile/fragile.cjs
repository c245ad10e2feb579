// A reader that fails as its configuration says.

const { connect } = require("quorate");

async function main() {
  const q = await connect();
  const end = () => q.close().then(() => process.exit(0));
  process.once("SIGTERM", end);
  const config = await q.config(process.env.CONFIG, (fields) => fields.mode);
  config.onChange(async (mode) => {
    console.log(`mode ${mode}`);
    if (mode === "raise") throw new RangeError("hunter2");
    if (mode === "refuse") config.refuse("the pool is too small");
    if (mode === "crash") process.exit(1);
    if (mode === "exit") setImmediate(end);
    if (mode === "hang") await new Promise(() => undefined);
  });
}

main();
