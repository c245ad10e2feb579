// The parts of a request as gRPC sends them: its path, its headers and its message.

import { create, type DescMessage, type DescMethod, type MessageInitShape, toBinary } from "@bufbuild/protobuf";
import { Metadata } from "@grpc/grpc-js";

import { invalid, messageOf } from "./errors.js";
import { traceparent } from "./tracing.js";

export function encode<I extends DescMessage>(schema: I, message: MessageInitShape<I>): Buffer {
  try {
    const bytes = toBinary(schema, create(schema, message));
    return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length);
  } catch (error) {
    throw invalid(`an argument has the wrong type or size: ${messageOf(error)}`, error);
  }
}

export function pathOf(method: DescMethod): string {
  return `/${method.parent.typeName}/${method.name}`;
}

export function metadataOf(token: string | undefined): Metadata {
  const metadata = new Metadata();
  if (token) metadata.set("authorization", `Bearer ${token}`);
  // The instrumentation of grpc-js replaces this header with that of its own span.
  const parent = traceparent();
  if (parent) metadata.set("traceparent", parent);
  return metadata;
}
