using Skein.Federated;
using Skein.Jobs.Federated.Results;
using Skein.Workloads;
using static Skein.Cli.Tests.HospitalFederation;

namespace Skein.Cli.Tests;

/// <summary>A coordinator resumes with the defaults that its training began with.</summary>
[Trait("Tier", "Full")]
public sealed class ResolvedFederationTests : IDisposable
{
    private const string NetworkDefaults = "rounds=2,aggregation=fedavgm,fedavgm=0.2,local-epochs=1,learning-rate=0.02,width=8,blocks=2";

    private static readonly CoordinatorJob Job = new() { Schema = Schema, MinimumClients = 1 };

    private readonly JobFederation whole = new(), restarted = new();

    public void Dispose()
    {
        whole.Dispose();
        restarted.Dispose();
    }

    [Fact]
    public async Task Sites_train_the_network_of_the_stored_defaults()
    {
        CoordinatorJob given = Job with { Rounds = 2, Strategy = "fedavgm:0.2", LocalEpochs = 1, LearningRate = 0.02 };
        string expected = await TrainAsync(whole, WithDefaults(given, "width=8,blocks=2"));
        await BeginAsync(WithDefaults(Job, NetworkDefaults));

        Assert.Equal(expected, await TrainAsync(restarted, Job));
        using var atSite = TrainedModel.Load(restarted.PathOf("site-run"));
        Assert.Equal(8, atSite.Module.state_dict()["layers.4.down.bias"].numel());
    }

    [Fact]
    public async Task Sites_grow_the_trees_of_the_stored_defaults()
    {
        CoordinatorJob trees = Job with { Model = "trees" };
        string expected = await TrainAsync(whole, trees with { Trees = 3, TreeOptions = ["num_leaves=2", "max_bin=7", "eta=0.3"] });
        await BeginAsync(WithDefaults(trees, "trees=3,tree-leaves=2,tree-bins=7,tree-rate=0.3"));

        Assert.Equal(expected, await TrainAsync(restarted, trees));
    }

    [Fact]
    public async Task A_changed_option_is_refused_and_a_new_run_takes_todays_defaults()
    {
        await BeginAsync(WithDefaults(Job, NetworkDefaults));
        string before = restarted.Snapshot();

        var refusal = await Assert.ThrowsAsync<FederatedException>(() => restarted.StartAsync(Job with { LearningRate = 0.5 }));

        Assert.Contains("learning rate 0.02 for adam, not learning rate 0.5", refusal.Message);
        Assert.Equal(before, restarted.Snapshot());
        await TrainAsync(restarted, Job with { NewRun = true, Rounds = 1 });
        using var atSite = TrainedModel.Load(restarted.PathOf("site-run"));
        Assert.Equal(128, atSite.Module.state_dict()["layers.1.bias"].numel());
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public async Task The_time_covers_the_earlier_attempts_of_the_same_training(bool growsTrees)
    {
        CoordinatorJob job = growsTrees ? Job with { Model = "trees", Trees = 2 } : WithDefaults(Job, NetworkDefaults);
        string run = restarted.PathOf("run");
        await TrainAsync(restarted, job);
        // As if a coordinator had been killed after a first round of an hour.
        await File.WriteAllLinesAsync(Path.Combine(run, "metrics.jsonl"), ["""{"round":1,"elapsed_seconds":3600}"""]);

        await TrainAsync(restarted, job);

        Assert.InRange(TrainSummary.Read(run)!.WallSeconds, 3600, 3600 + JobFederation.Timeout.TotalSeconds);
        Assert.Equal(3600, RoundClock.ReadRoundEnds(run)[0]);
        await TrainAsync(restarted, job with { NewRun = true });
        Assert.InRange(TrainSummary.Read(run)!.WallSeconds, 0, JobFederation.Timeout.TotalSeconds);
    }

    private static CoordinatorJob WithDefaults(CoordinatorJob job, string text) => job with { Spec = job.Spec with { Resolved = text } };

    private static async Task<string> TrainAsync(JobFederation federation, CoordinatorJob job)
    {
        (TrainSummary summary, DeviceResult[] sites) = await federation.RunAsync(job, _ => federation.Site("site", ListVisits(1, 20)));
        Assert.Equal(summary.ParameterChecksum, sites[0].ParameterChecksum);
        return summary.ParameterChecksum;
    }

    private async Task BeginAsync(CoordinatorJob job) => await restarted.StopAsync(await restarted.StartAsync(job));
}
