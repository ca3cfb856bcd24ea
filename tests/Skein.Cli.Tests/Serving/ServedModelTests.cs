using System.IO.Compression;
using Skein.Edge;
using Skein.Export;
using Skein.Federated;
using Skein.TestKit;
using static Skein.Cli.Tests.HospitalFederation;

namespace Skein.Cli.Tests;

/// <summary>A later training does not replace the model that a device serves by one that is of no use to it.</summary>
[Trait("Tier", "Full")]
[Trait("Platform", "x64")]
public sealed class ServedModelTests : IDisposable
{
    private readonly JobFederation federation = new() { Port = LoopbackPorts.Free() };

    private static CoordinatorJob Job => JobOf("linear", 1) with
    {
        LearningRate = 0.05,
        PublishEvery = 2,
        CreateTrainingPackage = TrainingGraph.CreatePackage,
    };

    public void Dispose() => federation.Dispose();

    [Fact]
    public async Task A_model_that_was_scored_on_one_class_or_finds_nothing_is_withheld()
    {
        Assert.Null(await TrainAsync(Job, ListVisits(1, 40)));
        byte[] served = await File.ReadAllBytesAsync(federation.PathOf("phone-state/model.onnx"));
        IEnumerable<string> healthy = ListVisits(1, 40).Where(static visit => visit.EndsWith(",no", StringComparison.Ordinal));

        Assert.Contains("has no score", await TrainAsync(Job with { NewRun = true }, healthy));
        Assert.Contains("finds none", await TrainAsync(Job with { NewRun = true, Threshold = 0.9999f }, ListVisits(1, 40)));

        Assert.Equal(served, await File.ReadAllBytesAsync(federation.PathOf("phone-state/model.onnx")));
    }

    [Fact]
    public async Task An_enrolled_device_fetches_nothing_from_a_training_beyond_its_schema()
    {
        await federation.StartAsync(Job);
        FederatedClientOptions options = federation.Device("phone", "").Options;
        using (var installed = new EdgeClient(options)) await installed.FetchModelAsync();
        string accepted = federation.PathOf("accepted.json");
        await File.WriteAllTextAsync(accepted, (Schema with { Columns = [Schema.Columns[0]] }).ToJson());
        using var phone = new EdgeClient(options with { Schema = accepted });

        var error = await Assert.ThrowsAsync<FederatedException>(() => phone.FetchModelAsync());

        Assert.Contains("ward", error.Message);
    }

    [Fact]
    public async Task A_site_fetches_nothing_from_a_training_beyond_its_schema()
    {
        await federation.StartAsync(Job);
        DeviceJob site = federation.Device("site", "") with { Schema = Schema with { Columns = [Schema.Columns[0]] } };

        var error = await Assert.ThrowsAsync<UsageException>(() => site.FetchModelAsync());

        Assert.Contains("ward", error.Message);
    }

    [Fact]
    public async Task A_site_keeps_its_summary_only_beside_the_model_that_it_describes()
    {
        CoordinatorJob job = Job with { ServeFor = TimeSpan.Zero };
        await federation.RunAsync(job, _ => federation.Site("site", ListVisits(0, 40)));
        await federation.StartAsync(job with { NewRun = true, AlwaysPublish = true, ServeFor = JobFederation.Timeout });
        DeviceJob site = federation.Device("site", "");
        await site.FetchModelAsync();
        string summary = await File.ReadAllTextAsync(federation.PathOf("site-run/summary.json"));
        await federation.AwaitDevicesAsync(federation.Site("other", ListVisits(1, 40)).RunAsync());

        await site.FetchModelAsync();

        Assert.False(File.Exists(federation.PathOf("site-run/summary.json")));
        Assert.Equal(summary, await File.ReadAllTextAsync(federation.PathOf("site-run/replaced-summary.json")));
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_published_model_above_the_memory_limit_does_not_keep_a_device_out_of_a_smaller_training()
    {
        const int Limit = 1 << 20;
        CoordinatorJob large = Job with
        {
            CreateTrainingPackage = static (model, loss, description) => Pad(TrainingGraph.CreatePackage(model, loss, description), Limit),
        };
        await TrainAsync(large, ListVisits(1, 40));
        CoordinatorJob smaller = Job with { NewRun = true, AlwaysPublish = true, ServeFor = TimeSpan.Zero };
        Task<FederatedResult> server = await federation.StartAsync(smaller);
        DeviceJob site = federation.Site("watch", ListVisits(2, 40));
        using var watch = new EdgeClient(site.Options, new() { Data = site.Data, MemoryLimit = Limit });

        Assert.Contains($"{Limit}", (await Record.ExceptionAsync(() => watch.FetchModelAsync()))?.Message);
        Assert.Equal(2, await watch.RunAsync().WaitAsync(JobFederation.Timeout));

        await server;
        Assert.Equal(2, watch.Published?.Training);
    }

    private static byte[] Pad(byte[] package, int bytes)
    {
        using var padded = new MemoryStream();
        padded.Write(package);
        using (var zip = new ZipArchive(padded, ZipArchiveMode.Update))
        {
            using Stream padding = zip.CreateEntry("padding", CompressionLevel.NoCompression).Open();
            padding.Write(new byte[bytes]);
        }

        return padded.ToArray();
    }

    /// <returns>The warning that the final model is withheld, or null.</returns>
    private async Task<string?> TrainAsync(CoordinatorJob job, IEnumerable<string> testRows)
    {
        Task<FederatedResult> server = await federation.StartAsync(job);
        DeviceJob site = federation.Site("phone", ListVisits(0, 40));
        using var phone = new EdgeClient(site.Options, new() { Data = site.Data, TestData = federation.Site("test", testRows).Data });
        await phone.RunAsync().WaitAsync(JobFederation.Timeout);
        return (await server).Summary.Notices.SingleOrDefault(static notice => notice.Code == "withheld-model")?.Text;
    }
}
