using System.Diagnostics.Metrics;
using System.Security.Cryptography;
using Microsoft.AspNetCore.Builder;
using Microsoft.AspNetCore.Hosting;
using Microsoft.Extensions.DependencyInjection;
using Microsoft.Extensions.Diagnostics.HealthChecks;
using Microsoft.Extensions.Logging;
using Microsoft.Extensions.Time.Testing;
using Onnx;
using Skein.Edge;
using Skein.Export.Graphs;
using Skein.TestKit;

namespace Skein.Export.Tests.Edge;

/// <summary>The checks of the file run when a test advances the clock, on the test's thread.</summary>
[Trait("Platform", "x64")]
public sealed class ServedModelTests : IDisposable
{
    private static readonly TimeSpan Patience = TimeSpan.FromMinutes(1);

    private readonly string folder = Directory.CreateTempSubdirectory("skein-serving-").FullName;
    private readonly FakeTimeProvider time = new();
    private readonly RecordingLogger log = new();
    private readonly MeterListener listener = new();
    private readonly Dictionary<string, double> measured = [];
    private ServiceProvider? services;

    private enum Level { Low, High }

    private string Served => PathOf("model.onnx");

    public void Dispose()
    {
        listener.Dispose();
        services?.Dispose();
        Directory.Delete(folder, recursive: true);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_web_application_serves_several_models()
    {
        (ServedFiles first, ServedFiles second) = (await WriteAsync("first"), await WriteAsync("second", PathOf("next.onnx")));
        await using WebApplication app = CreateApplication(
            static services => services.AddSkeinModel<Sale>("model.onnx").AddSkeinModel<Sale>("next", "next.onnx"));
        app.MapPost("/one", static (Sale sale, ServedModel<Sale> model) => model.Predict(sale));
        app.MapPost("/many", static (Sale[] sales, [FromKeyedServices("next")] ServedModel<Sale> model) => model.PredictMany(sales));
        app.MapHealthChecks("/health");
        await app.StartAsync();
        using var http = new HttpClient(new SocketsHttpHandler { UseProxy = false }) { BaseAddress = new(app.Urls.Single()) };

        Sale[] batch = [ServedFiles.Sale with { Amount = 1 }, ServedFiles.Sale];
        using HttpResponseMessage one = await http.PostAsJsonAsync("/one", ServedFiles.Sale);
        using HttpResponseMessage many = await http.PostAsJsonAsync("/many", batch);

        AssertPredicts(first, (await one.Content.ReadFromJsonAsync<Prediction>())!);
        AssertPredicts(second, (await many.Content.ReadFromJsonAsync<Prediction[]>())![1]);
        Assert.Equal("Healthy", await http.GetStringAsync("/health"));
    }

    [Fact]
    public async Task Without_a_record_type_a_model_takes_a_JSON_object_and_may_not_gain_a_column()
    {
        ServedFiles first = await WriteAsync("first");
        await using WebApplication app = CreateApplication(static services => services.AddSkeinModel("sales", "model.onnx"));
        app.MapPost("/", static (Dictionary<string, object?> row, [FromKeyedServices("sales")] ServedModel model) => model.Predict(row));
        await app.StartAsync();
        using var http = new HttpClient(new SocketsHttpHandler { UseProxy = false }) { BaseAddress = new(app.Urls.Single()) };
        var model = app.Services.GetRequiredKeyedService<ServedModel>("sales");

        await WriteAsync("other column");
        Assert.False(model.Reload());
        using HttpResponseMessage answer =
            await http.PostAsJsonAsync("/", new { amount = 12.5, shop = "Store", region = "north", soldOn = "2024-01-20" });

        AssertPredicts(first, (await answer.Content.ReadFromJsonAsync<Prediction>())!);
        MessageAssert.Names("weight", model.CheckHealth().Description!);
        MessageAssert.Names("regression…Predict", Assert.Throws<InvalidOperationException>(() => model.Recommend([])).Message);
    }

    [Fact]
    public void A_model_of_tensors_is_reloaded_unless_its_inputs_change()
    {
        Write(factor: 2, width: 1);
        services = new ServiceCollection().AddSingleton<TimeProvider>(time).AddSkeinModel(Served).BuildServiceProvider();
        var model = services.GetRequiredService<ServedModel>();

        Write(factor: 3, width: 1);
        Check(2);
        Write(factor: 4, width: 2);
        Assert.False(model.Reload());

        Assert.Equal([15], model.Run(new Dictionary<string, OnnxTensor> { ["x"] = new(new float[] { 5 }, 1) })["y"].As<float>());

        void Write(double factor, long width)
        {
            var graph = new GraphBuilder("x", "y");
            graph.Output("y", graph.Input("x", TensorProto.Types.DataType.Float, width) * factor, width);
            File.WriteAllBytes(Served, OnnxFormat.Serialize(graph.Build()));
        }
    }

    [Fact]
    public async Task The_application_does_not_start_if_a_column_has_no_member()
    {
        await WriteAsync("other column");
        await using WebApplication app = CreateApplication(static services => services.AddSkeinModel<Sale>("model.onnx"));

        MessageAssert.Names("model.onnx…Sale…weight", (await Assert.ThrowsAsync<InvalidDataException>(() => app.StartAsync())).Message);
    }

    [Fact]
    public void A_second_model_of_the_same_name_is_refused() => MessageAssert.Names("Sale", Assert.Throws<ArgumentException>(
        () => new ServiceCollection().AddSkeinModel<Sale>("a.onnx").AddSkeinModel<Sale>("b.onnx")).Message);

    [Theory]
    [InlineData("overwrite")]
    [InlineData("rename")]
    [InlineData("recreate")]
    [InlineData("link", Traits = ["Platform", "Unix"])]
    [InlineData("keep the time")]
    [InlineData("no checksum")]
    [Trait("Tier", "Full")]
    public async Task A_changed_file_takes_over(string way)
    {
        // A ConfigMap's file is a link through the link ..data to a folder.
        await WriteAsync("first", way == "link" ? PathOf("..1/model.onnx") : Served);
        if (way == "link") File.CreateSymbolicLink(Served, $"{Directory.CreateSymbolicLink(PathOf("..data"), "..1").Name}/model.onnx");
        ServedModel<Sale> model = Start();
        DateTime written = File.GetLastWriteTimeUtc(Served);
        Check(3);
        if (way == "recreate") File.Delete(Served);
        Check();

        ServedFiles second = await WriteAsync("second", way is "rename" or "link" ? PathOf("..2/model.onnx") : Served);
        if (way == "rename") File.Move(PathOf("..2/model.onnx"), Served, overwrite: true);
        if (way == "keep the time") File.SetLastWriteTimeUtc(Served, written);
        if (way == "no checksum") await File.WriteAllBytesAsync(Served, Edit(second, static file => file.DocString = "edited"));
        if (way == "link")
        {
            File.Delete(PathOf("..data"));
            Directory.CreateSymbolicLink(PathOf("..data"), "..2");
        }

        Check(way == "no checksum" ? 2 : 1);

        AssertPredicts(second, model.Predict(ServedFiles.Sale));
        Assert.Equal(Convert.ToHexStringLower(SHA256.HashData(await File.ReadAllBytesAsync(Served))), model.Sha256);
        Assert.Equal(time.GetUtcNow(), model.LoadedAt);
        Check(3);
        Assert.Empty(log.Warnings);
        Assert.Equal((1, 1), (Read("reloads loaded"), Read("sessions")));
    }

    [Theory]
    [InlineData("missing", "model.onnx")]
    [InlineData("empty", "0 bytes")]
    [InlineData("truncated", "truncated")]
    [InlineData("flipped bit", "checksum")]
    [InlineData("recommender", "recommend")]
    [InlineData("other column", "weight")]
    [InlineData("other target", "cost…price")]
    [InlineData("two classes", "classification…regression")]
    [Trait("Tier", "Full")]
    public async Task A_bad_file_keeps_the_model_until_a_good_one_comes(string fault, string named)
    {
        ServedFiles first = await WriteAsync("first"), second = await ServedFiles.GetAsync("second");
        ServedModel<Sale> model = Start();
        byte[] content = [.. second.Content];
        content[content.Length / 3] ^= 1;
        await File.WriteAllBytesAsync(Served, fault switch
        {
            "missing" or "empty" => [],
            "truncated" => second.Content[..(content.Length / 2)],
            "flipped bit" => content,
            "recommender" => Edit(second, file => file.MetadataProps[0].Value = """{"task":"recommend"}"""),
            _ => (await ServedFiles.GetAsync(fault)).Content,
        });
        if (fault == "missing") File.Delete(Served);

        Check(5);

        AssertPredicts(first, model.Predict(ServedFiles.Sale));
        MessageAssert.Names(named, Assert.Single(log.Warnings));
        Assert.Equal((HealthStatus.Degraded, 1), (await HealthAsync(), Read("reloads refused")));
        Assert.False(model.Reload());

        await WriteAsync("second");
        Assert.True(model.Reload());
        AssertPredicts(second, model.Predict(ServedFiles.Sale));
        Assert.Equal(HealthStatus.Healthy, await HealthAsync());
    }

    [Fact]
    public async Task A_file_that_is_still_growing_is_not_reported()
    {
        await WriteAsync("first");
        ServedModel<Sale> model = Start();
        ServedFiles second = await ServedFiles.GetAsync("second");

        for (int quarters = 1; quarters <= 4; quarters++)
        {
            await File.WriteAllBytesAsync(Served, second.Content[..(second.Content.Length * quarters / 4)]);
            Check();
        }

        AssertPredicts(second, model.Predict(ServedFiles.Sale));
        Assert.Empty(log.Warnings);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Classes_may_be_added_unless_a_result_type_lacks_them()
    {
        await WriteAsync("two classes");
        ServedModel<Sale> model = Start();
        await WriteAsync("three classes");
        Assert.True(model.Reload());
        await WriteAsync("two classes");
        Assert.True(model.Reload());

        model.Predict<Level>(ServedFiles.Sale);
        await WriteAsync("three classes");

        Assert.False(model.Reload());
        MessageAssert.Names("Free…Level", Assert.Single(log.Warnings));
    }

    [Fact]
    public async Task Classes_may_not_be_lost()
    {
        await WriteAsync("three classes");
        ServedModel<Sale> model = Start();
        await WriteAsync("two classes");

        Assert.False(model.Reload());
        MessageAssert.Names("Free", Assert.Single(log.Warnings));
    }

    [Fact]
    public async Task A_request_finishes_on_its_version_which_is_then_freed()
    {
        ServedFiles first = await WriteAsync("first"), second = await ServedFiles.GetAsync("second");
        ServedModel<Sale> model = Start();

        IReadOnlyList<Prediction> results = model.PredictMany(ReloadingMidway());

        Assert.All(results, result => AssertPredicts(first, result));
        Assert.Equal((1, 3), (Read("sessions"), Read("values amount")));

        IEnumerable<Sale> ReloadingMidway()
        {
            yield return ServedFiles.Sale;
            File.WriteAllBytes(Served, second.Content);
            Check();
            AssertPredicts(second, model.Predict(ServedFiles.Sale));
            Assert.Equal(2, Read("sessions"));
            yield return ServedFiles.Sale;
        }
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task No_prediction_fails_during_reloads()
    {
        const int Threads = 3, Reloads = 20, MaxCalls = 20_000;
        ServedFiles[] versions = [await WriteAsync("first"), await ServedFiles.GetAsync("second")];
        ServedModel<Sale> model = Start();
        using var done = new CancellationTokenSource();
        Task<int>[] callers = [.. Enumerable.Range(0, Threads).Select(_ => Task.Run(Call))];

        for (int reload = 1; reload <= Reloads; reload++)
        {
            await File.WriteAllBytesAsync(Served, versions[reload % 2].Content);
            Assert.True(model.Reload());
        }

        await done.CancelAsync();
        int calls = (await Task.WhenAll(callers).WaitAsync(Patience)).Sum();
        Assert.Equal((calls, Reloads, 1), (Read("values amount"), Read("reloads loaded"), Read("sessions")));

        int Call()
        {
            int count = 0;
            for (; count < MaxCalls && !done.IsCancellationRequested; count++)
            {
                float value = model.Predict(ServedFiles.Sale).Value!.Value;
                Assert.Contains(versions, version => Math.Abs(version.Expected.Value - value) < 1e-2);
            }

            return count;
        }
    }

    [Fact]
    public async Task Metrics_count_unusual_values_across_reloads_and_give_their_recent_share()
    {
        await WriteAsync("first");
        ServedModel<Sale> model = Start();
        Sale usual = ServedFiles.Sale;
        model.PredictMany([usual, usual with { Region = "mars" }, usual with { Region = null, Amount = 1e6m }]);
        await WriteAsync("second");
        model.Reload();
        model.Predict(usual with { Region = "venus" });

        Assert.Equal((4, 2, 1), (Read("values region"), Read("unusual_values region unseen"), Read("unusual_values region missing")));
        Assert.Equal((0.5, 0.25), (Read("unusual_share region unseen"), Read("unusual_share amount out_of_range")));
        Assert.Equal(2, Read("duration"));

        time.Advance(TimeSpan.FromMinutes(1));
        Assert.Equal(0.5, Read("unusual_share region unseen"));
        model.Predict(usual with { Region = "pluto" });
        time.Advance(TimeSpan.FromMinutes(1));
        Assert.Equal((1, 3), (Read("unusual_share region unseen"), Read("unusual_values region unseen")));
    }

    private static void AssertPredicts(ServedFiles file, Prediction actual) => Assert.Equal(file.Expected.Value, actual.Value!.Value, 1e-2);

    private static byte[] Edit(ServedFiles file, Action<ModelProto> edit)
    {
        ModelProto model = ModelProto.Parser.ParseFrom(file.Content);
        edit(model);
        return OnnxFormat.Serialize(model);
    }

    private WebApplication CreateApplication(Action<IServiceCollection> register)
    {
        WebApplicationBuilder builder = WebApplication.CreateSlimBuilder(new WebApplicationOptions { ContentRootPath = folder });
        builder.WebHost.UseUrls("http://127.0.0.1:0");
        builder.Logging.ClearProviders();
        register(builder.Services);
        return builder.Build();
    }

    private ServedModel<Sale> Start()
    {
        services = new ServiceCollection().AddLogging(logging => logging.AddProvider(new SkeinLog(log))).AddMetrics()
            .AddSingleton<TimeProvider>(time).AddSkeinModel<Sale>(Served).BuildServiceProvider();
        IMeterFactory own = services.GetRequiredService<IMeterFactory>();
        listener.InstrumentPublished = (instrument, _) =>
        {
            if (instrument.Meter.Scope == own) listener.EnableMeasurementEvents(instrument);
        };
        listener.SetMeasurementEventCallback<int>((instrument, value, tags, _) => Record(instrument, value, tags));
        listener.SetMeasurementEventCallback<long>((instrument, value, tags, _) => Record(instrument, value, tags));
        listener.SetMeasurementEventCallback<double>((instrument, value, tags, _) => Record(instrument, value, tags));
        listener.Start();
        return services.GetRequiredService<ServedModel<Sale>>();
    }

    // An observed instrument keeps its last value, and any other the number of its measurements. The first tag is the model's name.
    private void Record(Instrument instrument, double value, ReadOnlySpan<KeyValuePair<string, object?>> tags)
    {
        string key = string.Join(' ', tags[1..].ToArray().Select(static tag => tag.Value).Prepend(instrument.Name.Split('.')[^1]));
        lock (measured) measured[key] = instrument.IsObservable ? value : measured.GetValueOrDefault(key) + 1;
    }

    private double Read(string key)
    {
        listener.RecordObservableInstruments();
        lock (measured) return measured[key];
    }

    private async Task<HealthStatus> HealthAsync() =>
        (await services!.GetRequiredService<HealthCheckService>().CheckHealthAsync()).Entries["skein.Sale"].Status;

    private void Check(int times = 1) => time.Advance(TimeSpan.FromSeconds(times));

    private async Task<ServedFiles> WriteAsync(string name, string? path = null)
    {
        ServedFiles file = await ServedFiles.GetAsync(name);
        Directory.CreateDirectory(Path.GetDirectoryName(path ??= Served)!);
        await File.WriteAllBytesAsync(path, file.Content);
        return file;
    }

    private string PathOf(string name) => Path.Combine(folder, name);
}
