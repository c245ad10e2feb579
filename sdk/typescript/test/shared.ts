// One member and one client for all tests of a file.

import { after, before } from "node:test";

import type { Client } from "quorate";
import { startMember, type TestMember } from "quorate/testing";

import { PATIENT } from "./support.js";

export let member: TestMember;
export let q: Client;

before(async () => {
  member = await startMember(PATIENT);
  q = await member.connect(PATIENT);
});
after(() => member.stop());
