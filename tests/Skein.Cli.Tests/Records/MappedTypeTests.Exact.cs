using System.Numerics;
using System.Text.Json.Nodes;
using Skein.Preprocessing.Records;
using Skein.TestKit;

namespace Skein.Cli.Tests;

public sealed partial class MappedTypeTests
{
    [Fact]
    [Trait("Tier", "Full")]
    [Trait("Duration", "Long")]
    public async Task Every_type_survives_in_every_kind_of_member_as_pyarrow_reads_it()
    {
        Dictionary<string, string> expected = [];
        await CheckIntegersAsync<sbyte>("int8");
        await CheckIntegersAsync<short>("int16");
        await CheckIntegersAsync<ushort>("uint16");
        await CheckIntegersAsync<int>("int32");
        await CheckIntegersAsync<uint>("uint32");
        await CheckIntegersAsync<long>("int64");
        await CheckIntegersAsync<ulong>("uint64");
        await CheckAsync("int64 [255]", byte.MaxValue);
        await CheckAsync("string ['170141183460469231731687303715884105727']", Int128.MaxValue);
        await CheckAsync<double?>("double [nan None -0.0 5e-324 inf]", double.NaN, null, -0.0, double.Epsilon, double.PositiveInfinity);
        await CheckAsync("float [nan 3.4028234663852886e+38]", float.NaN, float.MaxValue);
        await CheckAsync("float [0.0999755859375]", (Half)0.1);
        await CheckAsync<float[]?>("float [[0.10000000149011612 nan] [] None]", [0.1f, float.NaN], [], null);
        await CheckAsync<IReadOnlyList<double?>>("double [[nan None 0.1]]", [[double.NaN, null, 0.1]]);
        await CheckAsync<Half[]>("float [[65504.0]]", [[Half.MaxValue]]);
        await CheckAsync<decimal[]>("double [[19.99]]", [[19.99m]]);
        await CheckAsync("decimal128(38, 18) [-1234567890.123456789012345678]", -1234567890.123456789012345678m);
        await CheckAsync("string ['NA' '' ' x ' None '007']", "NA", "", " x ", null, "007");
        await CheckAsync("timestamp[us] [-62135596799999999 253402300799999999]", new DateTime(10), DateTime.MaxValue.AddTicks(-9));
        await CheckAsync("timestamp[us, tz=UTC] [-1]", DateTimeOffset.UnixEpoch.AddTicks(-10));
        await CheckAsync("duration[us] [922337203685477580]", new TimeSpan(long.MaxValue - 7));
        await CheckAsync<TimeOnly?>("time64[us] [86399999999 None]", new TimeOnly(23, 59, 59, 999, 999), null);

        Assert.Equal(expected.Values, await AskPyarrowAsync(["describe", .. expected.Keys]));

        async Task CheckIntegersAsync<T>(string element) where T : struct, IMinMaxValue<T>
        {
            string extremes = FormattableString.Invariant($"{T.MinValue} {T.MaxValue}");
            await CheckAsync<T?>($"{(element == "uint64" ? element : "int64")} [{extremes} None]", T.MinValue, T.MaxValue, null);
            await CheckAsync<T[]?>($"{element} [[{extremes}] None]", [T.MinValue, T.MaxValue], null);
            await CheckAsync<List<T?>>($"{element} [[None {extremes}]]", [[null, T.MinValue, T.MaxValue]]);
        }

        async Task CheckAsync<T>(string stored, params T[] values)
        {
            string written = await WriteAsync(values.Select(static value =>
                new { Inherited = value, Private = value, Init = value, GetOnly = value, Backed = value, Field = value }));
            List<Entity<T>> rows = await ReadAsync<Entity<T>>(written);
            Assert.Equal(values.SelectMany(static value => Enumerable.Repeat(value, 6)), rows.SelectMany(static row => row.ListAll()));
            expected[await WriteAsync(rows)] = stored;
        }
    }

    [Fact]
    public async Task Text_is_read_to_its_last_digit_or_refused()
    {
        Assert.Equal(new DateTime(2024, 1, 2, 3, 4, 5).AddTicks(9999999), await ParseAsync<DateTime>("2024-01-02T03:04:05.9999999"));
        Assert.Equal(new DateTime(1), await ParseAsync<DateTime>("0001-01-01T00:00:00.0000001"));
        Assert.Equal(new TimeSpan(-10000001), await ParseAsync<TimeSpan>("-00:00:01.0000001"));
        Assert.Equal([1234567890123456789, 2], await ParseAsync<List<long>>("[1234567890123456789 2]"));
        await AssertRefusedAsync("'value'…nanoseconds", ParseAsync<DateTime>("2024-01-02T03:04:05.123456789"));
        await AssertRefusedAsync("'value'…Int32[]", ParseAsync<int[]>("[1.5]"));
        await AssertRefusedAsync("'value'…Single", ParseAsync<float>("1e39"));

        async Task<T> ParseAsync<T>(string cell)
        {
            string csv = Path.Combine(folder, $"{Guid.NewGuid():N}.csv");
            await File.WriteAllTextAsync(csv, $"value,other\n{cell},1\n", Token);
            return Assert.Single(await ReadAsync<Cell<T>>(csv)).Value;
        }
    }

    [Fact]
    public void A_prediction_fills_members_without_a_public_setter() => Assert.Equal(
        [1, 2, 3, 4, 5, 6],
        new ResultType<Entity<int>>(["inherited", "private", "init", "get_only", "backed", "field"]).Create([1, 2, 3, 4, 5, 6]).ListAll());

    [Fact]
    public async Task A_map_from_before_exact_types_continues_with_lists_of_doubles()
    {
        string csv = WriteCsv("value\n1\n2\n");
        string output = Path.Combine(folder, "mapped");
        await MapAsync();
        string path = Path.Combine(output, "_skein", "map.json");
        JsonObject manifest = JsonNode.Parse(await File.ReadAllTextAsync(path, Token))!.AsObject();
        Assert.True(manifest.Remove("exact_types"));
        Assert.True(manifest.Remove("exact_values"));
        await File.WriteAllTextAsync(path, manifest.ToJsonString(), Token);
        string part = Directory.GetFiles(output)[0];
        await File.WriteAllTextAsync(part, "truncated", Token);

        await MapAsync();

        using var file = new ParquetSharp.ParquetFileReader(part);
        Assert.Equal(ParquetSharp.PhysicalType.Double, file.FileMetaData.Schema.Column(0).PhysicalType);

        Task MapAsync() => new JobRunner().MapAsync<Cell<int>, Cell<long[]>>(
            csv, output, static row => [new([row.Value])], new() { Incremental = true }, Token);
    }

    [Fact]
    public async Task A_map_that_began_with_rounding_finishes_with_it()
    {
        string csv = WriteCsv("value\n1\n2\n");
        string output = Path.Combine(folder, "mapped");
        await MapAsync(new() { AllowRounding = true });
        await File.WriteAllTextAsync(Directory.GetFiles(output)[0], "truncated", Token);
        await AssertRefusedAsync("AllowRounding", MapAsync(new() { Incremental = true }));
        string path = Path.Combine(output, "_skein", "map.json");
        JsonObject manifest = JsonNode.Parse(await File.ReadAllTextAsync(path, Token))!.AsObject();
        Assert.True(manifest.Remove("exact_values"));
        await File.WriteAllTextAsync(path, manifest.ToJsonString(), Token);

        await MapAsync(new() { Incremental = true });

        Assert.Equal([new(0.333333333333333333m), new(0.666666666666666667m)], await ReadAsync<Cell<decimal>>(output));

        Task MapAsync(MapOptions options) =>
            new JobRunner().MapAsync<Cell<int>, Cell<decimal>>(csv, output, static row => [new(row.Value / 3m)], options, Token);
    }

    [Fact]
    public async Task Row_groups_of_embeddings_are_limited_by_bytes()
    {
        string mapped = await WriteAsync(Enumerable.Repeat(new Cell<float[]>(new float[768]), 10_000));

        using var file = new ParquetSharp.ParquetFileReader(Assert.Single(Directory.GetFiles(mapped)));
        Assert.Equal(5, file.FileMetaData.NumRowGroups);
    }

    private static async Task AssertRefusedAsync(string message, Task map) =>
        MessageAssert.Names(message, (await Assert.ThrowsAsync<UsageException>(() => map)).Message);

    private static async Task<string[]> AskPyarrowAsync(params string[] arguments)
    {
        string? python = await Python.FindAsync("pyarrow");
        Assert.SkipWhen(python is null, "no python3 on PATH has pyarrow (.ci/install puts one in artifacts/tools/bin)");
        string script = Repository.PathOf("tests/Skein.Cli.Tests/Records/mapped_values.py");
        (int exitCode, string output, string errors) = await Python.RunAsync(python, [script, .. arguments]);
        Assert.True(exitCode == 0, errors);
        return output.Split('\n', StringSplitOptions.RemoveEmptyEntries | StringSplitOptions.TrimEntries);
    }

    private abstract class EntityBase<T>
    {
        public T Inherited { get; private set; } = default!;
    }

    private sealed class Entity<T> : EntityBase<T>
    {
        public readonly T Field = default!;
        private readonly T backed = default!;

        public T Private { get; private set; } = default!;

        public T Init { get; init; } = default!;

        public T GetOnly { get; } = default!;

        public T Backed => backed;

        public List<T> ListAll() => [Inherited, Private, Init, GetOnly, Backed, Field];
    }
}
