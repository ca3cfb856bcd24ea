using System.Text;
using Skein.Edge;
using Skein.Export;
using Skein.Federated;
using Skein.Federated.Devices.Protocol;
using Skein.Federated.Devices.Statistics;
using Skein.Jobs.Federated.Tasks;
using Skein.TestKit;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Workloads;
using Skein.Workloads.Tasks;
using static Skein.Cli.Tests.HospitalFederation;

namespace Skein.Cli.Tests;

/// <summary>Devices that are offline while their coordinator begins another training.</summary>
[Trait("Tier", "Full")]
public sealed class FederatedMissedRunTests : IDisposable
{
    private readonly JobFederation federation = new() { Port = LoopbackPorts.Free() };
    private readonly TaskCompletionSource offline = new(TaskCreationOptions.RunContinuationsAsynchronously);
    private readonly ManualResetEventSlim online = new();

    private static CoordinatorJob Job =>
        JobOf("linear", 1) with { Compression = "topk:0.5", CreateTrainingPackage = TrainingGraph.CreatePackage };

    public void Dispose()
    {
        online.Set();
        federation.Dispose();
        online.Dispose();
    }

    [Theory]
    [InlineData(true, false, false)]
    [InlineData(false, false, false, Traits = ["Duration", "Long"])]
    [InlineData(false, true, true, Traits = ["Duration", "Long"])]
    [InlineData(false, true, false, Traits = ["Duration", "Long"])]
    [InlineData(false, false, true)]
    [Trait("Platform", "x64")]
    public async Task A_device_that_missed_a_new_run_ends_like_one_that_never_knew_the_old(bool isEdge, bool grewTrees, bool growsTrees)
    {
        using var fresh = new JobFederation();
        CoordinatorJob training = growsTrees ? JobOf("trees", 1) : Job;
        Task first = await federation.StartAsync(grewTrees ? JobOf("trees", 1) : Job);
        DeviceJob site = federation.Site("site", ListVisits(0, 20));
        Task<byte[]> device = Task.Run(() => RunAsync(site with { Options = WithOutage(site.Options) }));
        Task<FederatedResult> second = await BeginNewRunAsync(first, training, () => federation.Site("site", ListVisits(1, 30)));
        byte[] model = await device.WaitAsync(JobFederation.Timeout);

        Task<FederatedResult> expected = await fresh.StartAsync(training);
        Assert.Equal(await RunAsync(fresh.Site("site", ListVisits(1, 30))), model);
        Assert.Equal((await expected).Summary.ParameterChecksum, (await second).Summary.ParameterChecksum);

        async Task<byte[]> RunAsync(DeviceJob job)
        {
            if (!isEdge) return await File.ReadAllBytesAsync(Path.Combine((await job.RunAsync()).ModelDirectory, ModelFolder.WeightsFile));
            using var edge = new EdgeClient(job.Options, new() { Data = job.Data });
            await edge.RunAsync();
            return await File.ReadAllBytesAsync(edge.ModelPath);
        }
    }

    [Fact]
    public async Task A_client_with_its_own_samples_follows_a_new_run_of_the_same_workload()
    {
        Workload workload = Workload.Find("hospitals")!;
        var job = new CoordinatorJob { Workload = workload, Rounds = 2, LocalEpochs = 1, MinimumClients = 1 };
        using WorkloadData data = await workload.LoadDataAsync(default);
        Task first = await federation.StartAsync(job);
        FederatedClientOptions options = WithOutage(federation.Device("site", "").Options);
        using var client = new FederatedClient(workload.CreateModel("mlp", seed: 0), workload.Loss, data.Train, options);
        Task<int> rounds = Task.Run(() => client.RunAsync());

        Task<FederatedResult> second = await BeginNewRunAsync(first, job with { Rounds = 3, Seed = 1 }, static () => { });

        Assert.Equal(3, await rounds.WaitAsync(JobFederation.Timeout));
        Assert.Equal((await second).Summary.ParameterChecksum, ParameterChecksum.Of(client.Model));
    }

    [Fact]
    public async Task A_program_prepares_its_samples_again_for_a_new_run_with_other_statistics()
    {
        Task first = await federation.StartAsync(Job);
        DeviceJob site = federation.Site("site", ListVisits(0, 20));
        FederatedClientOptions options = WithOutage(site.Options);
        var task = SchemaFederation.Of(Job);
        List<InMemoryDataset> prepared = [];
        string preprocessing = "";
        Task<FederatedClient> following = Task.Run(() => FederatedClient.FollowRunsAsync(PrepareAsync));

        Task<FederatedResult> second = await BeginNewRunAsync(first, Job, () => federation.Site("site", ListVisits(1, 30)));

        using FederatedClient client = await following.WaitAsync(JobFederation.Timeout);
        TrainSummary summary = (await second).Summary;
        Assert.Equal([20 * Visits, 30 * Visits], prepared.Select(static samples => samples.Count));
        Assert.Equal(summary.ParameterChecksum, ParameterChecksum.Of(client.Model));
        Assert.Equal($"{ModelFolder.Describe(summary.RunDirectory).Preprocessing!["columns"]}", preprocessing);
        prepared.ForEach(static samples => samples.Dispose());

        async Task<FederatedClient> PrepareAsync(CancellationToken cancellationToken)
        {
            PartySamples rows = task.Read(site.Data!, new());
            LocalColumns columns = ColumnPooling.ColumnsOf(task.Schema, rows.Rows!, rows.All);
            string json = await DeviceStatistics.ContributeAsync(options, columns, cancellationToken);
            var agreed = ModelDescription.Parse(Encoding.UTF8.GetBytes(json), "the description");
            preprocessing = $"{agreed.Preprocessing!["columns"]}";
            prepared.Add(rows.Encode(agreed, rows.All));
            return new(task.CreateModel(agreed, seed: 0), task.Loss, prepared[^1], options);
        }
    }

    [Fact]
    public async Task Samples_with_an_earlier_preprocessing_are_stopped()
    {
        (TrainSummary earlier, _) = await federation.RunAsync(Job, _ => federation.Site("site", ListVisits(0, 20)));
        Task<FederatedResult> server = await federation.StartAsync(Job with { NewRun = true });
        DeviceJob site = federation.Site("site", ListVisits(1, 20));

        var task = SchemaFederation.Of(Job);
        ModelDescription old = ModelFolder.Describe(earlier.RunDirectory);
        using InMemoryDataset samples = task.Read(site.Data!, new()).Encode(old, [0, 1]);
        using (var client = new FederatedClient(task.CreateModel(old, seed: 0), task.Loss, samples, site.Options))
        {
            Assert.True((await Assert.ThrowsAsync<FederatedException>(() => client.RunAsync())).IsNewRun);
        }

        int attempts = 0;
        await Assert.ThrowsAsync<FederatedException>(() => FederatedClient.FollowRunsAsync(_ =>
        {
            attempts++;
            return Task.FromResult(new FederatedClient(task.CreateModel(old, seed: 0), task.Loss, samples, site.Options));
        }));
        Assert.Equal(2, attempts);

        await site.RunAsync().WaitAsync(JobFederation.Timeout);
        Assert.Contains((await server).Summary.Notices, static notice => notice.Text.Contains("was stopped", StringComparison.Ordinal));
    }

    /// <summary>Returns options whose link fails with the update of round 2, which is stored by then, or amid the trees.</summary>
    private FederatedClientOptions WithOutage(FederatedClientOptions options) => options with
    {
        Sent = new(options)
        {
            Observer = message =>
            {
                if (message is Update { Round: 2 } or SiteStep { Step: 8 } && offline.TrySetResult()) online.Wait(JobFederation.Timeout);
            },
        },
    };

    private async Task<Task<FederatedResult>> BeginNewRunAsync(Task earlier, CoordinatorJob job, Action changeRows)
    {
        await offline.Task.WaitAsync(JobFederation.Timeout);
        await federation.StopAsync(earlier);
        changeRows();
        Task<FederatedResult> next = await federation.StartAsync(job with { NewRun = true });
        online.Set();
        return next;
    }
}
