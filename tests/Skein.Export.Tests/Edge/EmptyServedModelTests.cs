using System.Diagnostics.Metrics;
using System.IO.Compression;
using System.Runtime.CompilerServices;
using System.Security.Cryptography;
using Microsoft.Extensions.DependencyInjection;
using Microsoft.Extensions.Diagnostics.HealthChecks;
using Microsoft.Extensions.Logging;
using Microsoft.Extensions.Time.Testing;
using Onnx;
using Skein.Edge;
using Skein.Edge.Serving;
using Skein.Export.Graphs;
using Skein.TestKit;

namespace Skein.Export.Tests.Edge;

/// <summary>A served model that starts without a version, and gets its versions from streams or from a file that appears later.</summary>
[Trait("Platform", "x64")]
public sealed class EmptyServedModelTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-serving-").FullName;
    private readonly FakeTimeProvider time = new();
    private readonly RecordingLogger log = new();

    private string Served => Path.Combine(folder, "models", "model.onnx");

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public async Task An_empty_model_is_unhealthy_and_refuses_requests_until_a_stream_gives_it_a_version()
    {
        await using ServiceProvider services = CreateServices().AddEmptySkeinModel<Sale>().BuildServiceProvider();
        var model = services.GetRequiredService<ServedModel<Sale>>();
        Assert.False(model.IsLoaded);
        Assert.Equal(HealthStatus.Unhealthy, await HealthAsync(services, "skein.Sale"));
        MessageAssert.Names("Sale…LoadAsync", Assert.Throws<InvalidOperationException>(() => model.Predict(ServedFiles.Sale)).Message);
        Assert.Throws<InvalidOperationException>(() => model.Sha256);

        foreach (ServedFiles version in (ServedFiles[])[await ServedFiles.GetAsync("first"), await ServedFiles.GetAsync("second")])
        {
            await using Stream stream = OpenUnseekable(version.Content);
            await model.LoadAsync(stream);

            AssertPredicts(version, model.Predict(ServedFiles.Sale));
            Assert.Equal(Convert.ToHexStringLower(SHA256.HashData(version.Content)), model.Sha256);
            Assert.Equal(HealthStatus.Healthy, await HealthAsync(services, "skein.Sale"));
            Assert.True(stream.CanRead);
        }

        Assert.True(model.IsLoaded);
        Assert.Empty(log.Warnings);
    }

    [Fact]
    public async Task Named_and_untyped_models_have_their_own_versions_and_health_checks()
    {
        ServedFiles first = await ServedFiles.GetAsync("first");
        await using ServiceProvider services =
            CreateServices().AddEmptySkeinModel().AddEmptySkeinModel("north").AddEmptySkeinModel<Sale>("south").BuildServiceProvider();
        var north = services.GetRequiredKeyedService<ServedModel>("north");

        await north.LoadAsync(new MemoryStream([1, 2, 3, .. first.Content]) { Position = 3 });

        Dictionary<string, object?> row = new() { ["amount"] = 12.5, ["shop"] = "Store", ["region"] = "north", ["sold_on"] = "2024-01-20" };
        AssertPredicts(first, north.Predict(row));
        Assert.Equal(HealthStatus.Healthy, await HealthAsync(services, "skein.north"));
        Assert.Equal(HealthStatus.Unhealthy, await HealthAsync(services, "skein.south"));
        Assert.Equal(HealthStatus.Unhealthy, await HealthAsync(services, "skein.default"));
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_file_is_refused_wherever_it_is_cut_but_loads_after_a_tool_has_rewritten_it()
    {
        ServedFiles file = await ServedFiles.GetAsync("first");
        using var model = new ServedModel<Sale>("Sale");

        // This range holds the borders of the last metadata entries, at which the rest is valid ONNX.
        for (int missing = 1; missing <= 200; missing++)
        {
            await Assert.ThrowsAsync<InvalidDataException>(() => model.LoadAsync(new MemoryStream(file.Content[..^missing])));
        }

        await model.LoadAsync(new MemoryStream(OnnxFormat.Serialize(ModelProto.Parser.ParseFrom(file.Content))));
        AssertPredicts(file, model.Predict(ServedFiles.Sale));
    }

    [Theory]
    [InlineData("at its end", "Sale…end")]
    [InlineData("truncated", "Sale…truncated")]
    [InlineData("flipped bit", "Sale…checksum")]
    [InlineData("too large", "Sale…2147483591")]
    [InlineData("other column", "Sale…weight")]
    [InlineData("other target", "Sale…cost…price")]
    [Trait("Tier", "Full")]
    public async Task A_bad_version_is_refused_and_the_previous_one_keeps_serving(string fault, string named)
    {
        ServedFiles first = await ServedFiles.GetAsync("first"), second = await ServedFiles.GetAsync("second");
        using var model = new ServedModel<Sale>("Sale");
        await model.LoadAsync(new MemoryStream(first.Content));
        byte[] flipped = [.. second.Content];
        flipped[flipped.Length / 3] ^= 1;
        await using Stream bad = fault switch
        {
            "at its end" => new MemoryStream(second.Content) { Position = second.Content.Length },
            "truncated" => OpenUnseekable(second.Content[..(flipped.Length / 2)]),
            "flipped bit" => OpenUnseekable(flipped),
            "too large" => new HugeStream(),
            _ => OpenUnseekable((await ServedFiles.GetAsync(fault)).Content),
        };

        MessageAssert.Names(named, (await Assert.ThrowsAsync<InvalidDataException>(() => model.LoadAsync(bad))).Message);

        AssertPredicts(first, model.Predict(ServedFiles.Sale));
        Assert.Equal(HealthStatus.Degraded, model.CheckHealth().Status);
        await model.LoadAsync(new MemoryStream(second.Content));
        AssertPredicts(second, model.Predict(ServedFiles.Sale));
        Assert.Equal(HealthStatus.Healthy, model.CheckHealth().Status);
    }

    [Fact]
    public async Task A_stream_that_ends_between_two_entries_of_the_metadata_gives_no_wrong_model()
    {
        ServedFiles whole = await ServedFiles.GetAsync("three classes");
        ModelProto parsed = ModelProto.Parser.ParseFrom(whole.Content);
        using var complete = new ServedModel<Sale>("complete");
        await complete.LoadAsync(new MemoryStream(whole.Content));

        while (parsed.MetadataProps.Count > 0)
        {
            parsed.MetadataProps.RemoveAt(parsed.MetadataProps.Count - 1);
            using var model = new ServedModel<Sale>("cut");
            Exception? refusal = await Record.ExceptionAsync(() => model.LoadAsync(new MemoryStream(OnnxFormat.Serialize(parsed))));

            if (refusal is not null) Assert.IsType<InvalidDataException>(refusal);
            else Assert.Equal(complete.Predict(ServedFiles.Sale).Probabilities, model.Predict(ServedFiles.Sale).Probabilities);
        }
    }

    [Fact]
    public async Task A_stream_of_unknown_length_is_read_only_up_to_the_limit()
    {
        Assert.Equal(100_000, (await ModelContent.ReadAsync(OpenUnseekable(new byte[100_000]), "m", 100_000, default)).Bytes.Length);
        await Assert.ThrowsAsync<InvalidDataException>(
            () => ModelContent.ReadAsync(OpenUnseekable(new byte[100_001]), "m", 100_000, default));
    }

    [Fact]
    public async Task A_refused_first_version_and_a_cancelled_one_leave_the_model_empty()
    {
        using var model = new ServedModel<Sale>("Sale");
        byte[] other = (await ServedFiles.GetAsync("other column")).Content, good = (await ServedFiles.GetAsync("first")).Content;

        await Assert.ThrowsAsync<InvalidDataException>(() => model.LoadAsync(new MemoryStream(other)));
        await Assert.ThrowsAnyAsync<OperationCanceledException>(() => model.LoadAsync(new MemoryStream(good), new(canceled: true)));

        Assert.Equal(HealthStatus.Unhealthy, model.CheckHealth().Status);
        MessageAssert.Names("weight", Assert.Throws<InvalidOperationException>(() => model.Predict(ServedFiles.Sale)).Message);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task No_prediction_fails_while_two_callers_load_versions()
    {
        ServedFiles[] versions = [await ServedFiles.GetAsync("first"), await ServedFiles.GetAsync("second")];
        using var model = new ServedModel<Sale>("Sale");
        await model.LoadAsync(new MemoryStream(versions[0].Content));

        Task loading = Task.WhenAll(Task.Run(LoadAsync), Task.Run(LoadAsync));
        await Task.WhenAll(loading, Task.Run(Predict), Task.Run(Predict)).WaitAsync(TimeSpan.FromMinutes(1));

        async Task LoadAsync()
        {
            for (int load = 0; load < 20; load++) await model.LoadAsync(OpenUnseekable(versions[load % 2].Content));
        }

        void Predict()
        {
            for (int call = 0; call < 20_000 && !loading.IsCompleted; call++)
            {
                float value = model.Predict(ServedFiles.Sale).Value!.Value;
                Assert.Contains(versions, version => Math.Abs(version.Expected.Value - value) < 1e-2);
            }
        }
    }

    [Fact]
    public async Task Models_of_tenants_use_the_applications_log_and_meter_and_leave_nothing_behind()
    {
        byte[] content = (await ServedFiles.GetAsync("first")).Content;
        await using ServiceProvider services = CreateServices().BuildServiceProvider();
        List<Instrument> instruments = [];
        List<object?> tenants = [];
        using var listener = new MeterListener();
        listener.InstrumentPublished = (instrument, _) =>
        {
            if (instrument.Meter.Scope != services.GetRequiredService<IMeterFactory>()) return;
            instruments.Add(instrument);
            if (instrument.Name == "skein.serving.sessions") listener.EnableMeasurementEvents(instrument);
        };
        listener.SetMeasurementEventCallback<int>((_, _, tags, _) => tenants.Add(tags[0].Value));
        listener.Start();
        using var north = new ServedModel<Sale>("north", services: services);
        using var south = new ServedModel<Sale>("south", services: services);
        using var west = new ServedModel<Sale>("west", services: services);
        foreach (ServedModel<Sale> model in (ServedModel<Sale>[])[north, south, west]) await model.LoadAsync(new MemoryStream(content));

        await Assert.ThrowsAsync<InvalidDataException>(() => north.LoadAsync(new MemoryStream(content[..100])));
        south.Dispose();
        listener.RecordObservableInstruments();

        MessageAssert.Names("north", Assert.Single(log.Warnings));
        Assert.Equal(["north", "west"], tenants.Cast<string>().Order());
        Assert.Equal(6, instruments.Count);
        await Assert.ThrowsAsync<ObjectDisposedException>(() => south.LoadAsync(new MemoryStream(content)));
    }

    [Fact]
    public async Task A_model_that_is_disposed_during_a_load_stays_disposed()
    {
        var model = new StrongBox<ServedModel>();
        model.Value = new("Sale", new() { ConfigureSession = _ => model.Value!.Dispose() });

        await model.Value.LoadAsync(new MemoryStream((await ServedFiles.GetAsync("first")).Content));

        Assert.False(model.Value.IsLoaded);
        Assert.Throws<ObjectDisposedException>(() => model.Value.Sha256);
    }

    [Theory]
    [InlineData("missing", "model.onnx")]
    [InlineData("other column", "weight")]
    public async Task A_model_that_waits_for_its_file_names_the_problem_once_and_loads_the_first_usable_one(string start, string named)
    {
        if (start != "missing") await WriteAsync(start);
        await using ServiceProvider services =
            CreateServices().AddSkeinModel<Sale>(Served, new() { WaitForFile = true }).BuildServiceProvider();
        var model = services.GetRequiredService<ServedModel<Sale>>();
        time.Advance(TimeSpan.FromSeconds(5));

        MessageAssert.Names(named, Assert.Single(log.Warnings));
        MessageAssert.Names(named, model.CheckHealth().Description!);
        Assert.Equal(HealthStatus.Unhealthy, await HealthAsync(services, "skein.Sale"));

        ServedFiles first = await WriteAsync("first");
        time.Advance(TimeSpan.FromSeconds(1));

        AssertPredicts(first, model.Predict(ServedFiles.Sale));
        Assert.Equal(HealthStatus.Healthy, await HealthAsync(services, "skein.Sale"));
    }

    [Fact]
    public void By_default_a_missing_file_stops_the_start()
    {
        string mistyped = Path.Combine(folder, "modle.onnx");
        using ServiceProvider services = CreateServices().AddSkeinModel(mistyped).AddSkeinModel<Sale>(Served).BuildServiceProvider();

        MessageAssert.Names("modle.onnx…WaitForFile", Assert.Throws<FileNotFoundException>(services.GetService<ServedModel>).Message);
        Assert.Throws<DirectoryNotFoundException>(services.GetService<ServedModel<Sale>>);
        Assert.Throws<ArgumentNullException>(() => CreateServices().AddSkeinModel(path: null!));
    }

    [Fact]
    public async Task Files_and_streams_do_not_mix()
    {
        ServedFiles first = await WriteAsync("first");
        await using ServiceProvider services = CreateServices().AddSkeinModel(Served).BuildServiceProvider();
        using var empty = new ServedModel("empty");

        await Assert.ThrowsAsync<InvalidOperationException>(
            () => services.GetRequiredService<ServedModel>().LoadAsync(new MemoryStream(first.Content)));
        Assert.Throws<InvalidOperationException>(() => empty.Reload());
        Assert.Throws<ArgumentException>(() => new ServedModel("polled", new() { CheckInterval = TimeSpan.FromMinutes(1) }));
    }

    private static void AssertPredicts(ServedFiles file, Prediction actual) => Assert.Equal(file.Expected.Value, actual.Value!.Value, 1e-2);

    private static async Task<HealthStatus> HealthAsync(IServiceProvider services, string name) =>
        (await services.GetRequiredService<HealthCheckService>().CheckHealthAsync()).Entries[name].Status;

    private static GZipStream OpenUnseekable(byte[] content)
    {
        var packed = new MemoryStream();
        using (var zip = new GZipStream(packed, CompressionLevel.Fastest, leaveOpen: true)) zip.Write(content);
        packed.Position = 0;
        return new(packed, CompressionMode.Decompress);
    }

    private IServiceCollection CreateServices() =>
        new ServiceCollection().AddLogging(logging => logging.AddProvider(new SkeinLog(log))).AddMetrics().AddSingleton<TimeProvider>(time);

    private async Task<ServedFiles> WriteAsync(string name)
    {
        ServedFiles file = await ServedFiles.GetAsync(name);
        Directory.CreateDirectory(Path.GetDirectoryName(Served)!);
        await File.WriteAllBytesAsync(Served, file.Content);
        return file;
    }

    private sealed class HugeStream : MemoryStream
    {
        public override long Length => 3L << 30;
    }
}
