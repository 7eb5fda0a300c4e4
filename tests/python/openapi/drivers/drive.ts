// Drives the market at the given URL with the generated TypeScript client.

import * as api from "./index";

declare const process: { argv: string[] };

const configuration = new api.Configuration({ basePath: process.argv[2] });
const timeoutMs = 50_000;
const LARGE = 2 ** 40;

function expect(actual: unknown, expected: unknown) {
    if (JSON.stringify(actual) !== JSON.stringify(expected)) {
        throw new Error(`expected ${JSON.stringify(expected)}, but got ${JSON.stringify(actual)}`);
    }
}

/** The JSON of the first records of a stream. */
async function records(stream: Promise<api.ApiResponse<string>>, count: number): Promise<unknown[]> {
    const reader = (await stream).raw.body!.pipeThrough(new TextDecoderStream()).getReader();
    let text = "";
    for (;;) {
        text += (await reader.read()).value!;
        const found = [...text.matchAll(/^data: (.*)\n/gm)];
        if (found.length >= count) {
            await reader.cancel();
            return found.map((line) => JSON.parse(line[1]));
        }
    }
}

async function service() {
    const service = new api.ServiceApi(configuration);
    const first = await service.propose({ body: "tea", idempotencyKey: "once", timeoutMs });
    expect(first.reply, 1);
    expect(await service.propose({ body: "tea", idempotencyKey: "once", timeoutMs }), first);
    expect((await service.query({ body: "tea", atLeast: first.index, timeoutMs })).answer, 1);
    const record = api.ServiceRecordFromJSON((await records(service.subscribeRaw({}), 1))[0]);
    expect([record.command?.item, record.timeMs > LARGE], ["tea", true]);
}

async function topic() {
    const topic = new api.TopicOrdersApi(configuration);
    const order = { item: "tea", count: LARGE };
    const { index, group } = await topic.topicOrdersAppend({ order, timeoutMs });
    const [json] = await records(topic.topicOrdersSubscribeRaw({ group }), 1);
    const record = api.TopicOrdersRecordFromJSON(json);
    expect([record.index, record.command?.count], [index, LARGE]);
}

async function table() {
    const table = new api.TablePricesApi(configuration);
    const key = "green tea";
    const put = await table.tablePricesPut({ key, body: { cents: 250 }, timeoutMs });
    expect(put.reply, "done");
    const row = await table.tablePricesGet({ key, timeoutMs });
    expect([row.value, row.version], [{ cents: 250 }, put.index]);
    expect((await table.tablePricesList({ timeoutMs })).rows, [row]);
    expect((await table.tablePricesQuery({ stringQuery: { get: { key } }, timeoutMs })).answer.rows, [row]);

    const step = { _if: [{ absent: { key } }], then: [{ _delete: { key } }] };
    const refused = await table.tablePricesPropose({ anyValueStep: { step }, timeoutMs });
    expect(refused.reply, { conflict: { condition: 0, version: put.index } });
    await table.tablePricesPropose({ anyValueStep: { put: { key, value: null } }, timeoutMs });
    expect((await table.tablePricesDelete({ key, timeoutMs })).reply, "done");
    expect(await table.tablePricesGet({ key, timeoutMs }).catch((error) => error.response.status), 404);

    const log = (await records(table.tablePricesSubscribeRaw({ group: put.group }), 4)).map(api.TablePricesRecordFromJSON);
    expect(log[3].command, { _delete: { key } });
    expect(log.flatMap((record) => record.events.map((change) => change._exists)), [undefined, true, undefined]);
}

async function samples() {
    const table = new api.TableSamplesApi(configuration);
    const key = '[7,"a"]';
    const sample: api.Sample = { shape: { kind: "Sorted", descending: true }, next: { shape: { kind: "Point" }, ratio: 0.5 } };
    await table.tableSamplesPut({ key, sample: { ...sample, size: "Large" }, timeoutMs });
    const { value } = await table.tableSamplesGet({ key, timeoutMs });
    expect([value.ratio, value.next?.ratio, value.size], [null, 0.5, "Large"]);
    expect([value.shape?.kind, value.next?.shape?.kind], ["Sorted", "Point"]);
}

service().then(topic).then(table).then(samples);
