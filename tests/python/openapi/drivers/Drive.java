import com.fasterxml.jackson.databind.DeserializationFeature;
import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.math.BigInteger;
import java.net.URI;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import org.openapitools.client.ApiClient;
import org.openapitools.client.ApiException;
import org.openapitools.client.api.*;
import org.openapitools.client.model.*;

/** Drives the market at the given URL with the generated Java client. */
public class Drive {
    static final int TIMEOUT_MS = 50_000;
    static final long LARGE = 1L << 40;
    static final ApiClient client = new ApiClient();

    public static void main(String[] arguments) throws Exception {
        client.updateBaseUri(arguments[0]);
        // Otherwise, an object matches each variant of an enum.
        client.setObjectMapper(client.getObjectMapper().enable(DeserializationFeature.FAIL_ON_UNKNOWN_PROPERTIES));
        service();
        topic();
        table();
        samples();
    }

    static void expect(Object actual, Object expected) {
        if (!Objects.equals(actual, expected)) {
            throw new AssertionError("expected " + expected + ", but got " + actual);
        }
    }

    /** The first records of a stream. */
    static <T> List<T> records(String path, int count, Class<T> model) throws Exception {
        var records = new ArrayList<T>();
        var stream = URI.create(client.getBaseUri() + path).toURL().openStream();
        try (var lines = new BufferedReader(new InputStreamReader(stream, "UTF-8"))) {
            while (records.size() < count) {
                var line = lines.readLine();
                if (line.startsWith("data:")) {
                    records.add(client.getObjectMapper().readValue(line.substring(5), model));
                }
            }
        }
        return records;
    }

    static void service() throws Exception {
        var service = new ServiceApi(client);
        // This client sends a body of the type String as it is.
        var tea = client.getObjectMapper().writeValueAsString("tea");
        var first = service.propose(tea, TIMEOUT_MS, "once", null, null);
        expect(first.getReply(), 1L);
        expect(service.propose(tea, TIMEOUT_MS, "once", null, null), first);
        expect(service.query(tea, TIMEOUT_MS, null, first.getIndex(), null, null, null).getAnswer(), 1L);
        var record = records("/events", 1, ServiceRecord.class).get(0);
        expect(record.getCommand().getItem(), "tea");
        expect(record.getTimeMs() > LARGE, true);
    }

    static void topic() throws Exception {
        var order = new Order().item("tea").count(LARGE);
        var appended = new TopicOrdersApi(client).topicOrdersAppend(order, TIMEOUT_MS, null);
        var record = records("/topics/orders/events", 1, TopicOrdersRecord.class).get(0);
        expect(record.getIndex(), appended.getIndex());
        expect(record.getCommand().getCount(), LARGE);
    }

    static void table() throws Exception {
        var table = new TablePricesApi(client);
        var key = "green tea";
        var put = table.tablePricesPut(key, Map.of("cents", 250), TIMEOUT_MS, null);
        expect(put.getReply().getActualInstance(), "done");
        var row = table.tablePricesGet(key, TIMEOUT_MS, null, null, null);
        expect(row.getValue(), Map.of("cents", 250));
        expect(row.getVersion(), put.getIndex());
        expect(table.tablePricesList(TIMEOUT_MS, null, null, null, null, null, null).getRows(), List.of(row));
        var query = new StringQuery(new StringQueryGet().get(new StringQueryGetGet().key(key)));
        expect(table.tablePricesQuery(query, TIMEOUT_MS, null, null, null, null).getAnswer().getRows(), List.of(row));

        var step = "{\"step\": {\"if\": [{\"absent\": {\"key\": \"green tea\"}}], \"then\": []}}";
        var refused = table.tablePricesPropose(client.getObjectMapper().readValue(step, AnyValueStep.class), TIMEOUT_MS, null);
        expect(refused.getReply().getStepOutcomeOutputConflict().getConflict().getVersion(), put.getIndex());
        var putNull = new AnyValueStepPut().put(new AnyValueStepPutPut().key(key).value(null));
        table.tablePricesPropose(new AnyValueStep(putNull), TIMEOUT_MS, null);
        table.tablePricesDelete(key, TIMEOUT_MS, null);
        try {
            throw new AssertionError(table.tablePricesGet(key, TIMEOUT_MS, null, null, null));
        } catch (ApiException error) {
            expect(error.getCode(), 404);
        }

        var log = records("/tables/prices/events", 4, TablePricesRecord.class);
        expect(log.get(3).getCommand().getActualInstance().getClass(), AnyValueStepOutputDelete.class);
        var changes = log.stream().flatMap(record -> record.getEvents().stream());
        expect(changes.map(AnyValueChangeOutput::getExists).toList(), Arrays.asList(null, true, null));
    }

    static void samples() throws Exception {
        var table = new TableSamplesApi(client);
        var key = "[7,\"a\"]";
        var sorted = new Shape(new ShapeSorted().kind(ShapeSorted.KindEnum.SORTED).descending(true));
        var point = new Shape(new ShapePoint().kind(ShapePoint.KindEnum.POINT));
        var sample = new Sample().shape(sorted).size(Size.LARGE).next(new Sample().shape(point).ratio(0.5));
        var wei = new BigInteger("25000000000000000001");
        table.tableSamplesPut(key, sample.wei(wei), TIMEOUT_MS, null);
        var value = table.tableSamplesGet(key, TIMEOUT_MS, null, null, null).getValue();
        expect(value.getRatio(), null);
        expect(value.getWei(), wei);
        expect(value.getNext().getRatio(), 0.5);
        expect(value.getSize(), SizeOutput.LARGE);
        expect(value.getShape().getShapeOutputSorted().getDescending(), true);
        expect(value.getNext().getShape().getActualInstance().getClass(), ShapeOutputPoint.class);
    }
}
