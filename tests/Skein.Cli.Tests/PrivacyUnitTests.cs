using System.Text.Json;
using Skein.Data.Schemas;
using Skein.Federated;
using Skein.Federated.Privacy;
using Skein.Federated.Statistics;
using Skein.Workloads.Tasks;
using static Skein.Cli.Tests.HospitalFederation;

namespace Skein.Cli.Tests;

/// <summary>The data that an epsilon protects, at the sites, the coordinator and in simulations.</summary>
public sealed class PrivacyUnitTests : IDisposable
{
    private static readonly DataSchema Bounded =
        Schema with { Columns = [Schema.Columns[0] with { Minimum = 1e6, Maximum = 3e6 }, Schema.Columns[1]] };

    private static readonly CoordinatorJob Job = JobOf("linear", 2) with
    {
        Schema = Bounded,
        Rounds = 1,
        LocalEpochs = 1,
        Privacy = new() { Scope = PrivacyScope.Samples, TargetEpsilon = 2, DeviceSamples = 10 },
    };

    private readonly JobFederation federation = new();

    public void Dispose() => federation.Dispose();

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Epsilon_is_per_group_only_if_every_site_has_groups_and_an_account_in_rows_stays_one()
    {
        (TrainSummary mixed, DeviceResult[] sites) = await federation.RunAsync(Job, number => Site(number, hasGroups: number == 0));
        Assert.Equal(["row", "group", "row"], [mixed.PrivacyUnit!, sites[0].PrivacyUnit!, sites[1].PrivacyUnit!]);

        Task<FederatedResult> server = await federation.StartAsync(Job with { NewRun = true, MinimumClients = 1, Clients = 1 });
        var refusal = await Assert.ThrowsAsync<FederatedException>(() => Site(1, hasGroups: true).RunAsync());
        DeviceResult again = await Site(0, hasGroups: true).RunAsync();

        Assert.Contains("was spent per row", refusal.Message);
        Assert.Equal("group", JsonElement.Parse((await server).Json).GetProperty("privacy_unit").GetString());
        Assert.InRange(again.Epsilon!.Value, sites[0].Epsilon!.Value + 0.1, 2 * sites[0].Epsilon!.Value);
        JsonElement audit = await NewTaskTests.JsonAsync("federated", "audit", mixed.RunDirectory);
        Assert.Equal("group", audit.GetProperty("privacy_unit").GetString());

        DeviceJob Site(int number, bool hasGroups)
        {
            DeviceJob site = federation.Site($"{number}", ListVisits(number, 10));
            var options = site.Options with { Policy = new() { MaximumEpsilon = 10 } };
            return site with { Options = options, GroupColumn = hasGroups ? "patient" : null };
        }
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_coordinator_with_a_group_column_refuses_a_site_that_would_clip_rows()
    {
        await federation.StartAsync(Job with { GroupColumn = "patient" });

        var error = await Assert.ThrowsAsync<FederatedException>(
            () => DeviceStatistics.ContributeAsync(federation.Device("site", "").Options, new LocalColumns(1)));

        Assert.Contains("would protect one row and not a group", error.Message);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_simulation_samples_whole_groups_and_refuses_to_divide_them()
    {
        string data = federation.Site("all", ListVisits(0, 40)).Data!;
        var job = new SimulationJob
        {
            Schema = Bounded,
            Data = data,
            TestData = federation.Site("test", ListVisits(1, 5)).Data,
            Model = "linear",
            GroupColumn = "patient",
            Rounds = 1,
            BatchSize = 5,
            Workers = 1,
            Privacy = new() { Scope = PrivacyScope.Samples, NoiseMultiplier = 2 },
            RunDirectory = federation.PathOf("run"),
        };

        TrainSummary summary = (await (job with { Clients = 2 }).RunAsync()).Summary;
        var error = await Assert.ThrowsAsync<UsageException>(() => (job with { Partition = "column:ward" }).RunAsync());

        RoundPrivacy spent = RoundLedger.Verify(federation.PathOf("run/ledger.jsonl"), out _)[0].Privacy!;
        Assert.Equal(("group", "group", 5 / 20.0), (summary.PrivacyUnit, spent.Unit, spent.SamplingRate));
        Assert.StartsWith("40 groups of --group-column lie at several clients", error.Message);
    }

    [Fact]
    public void All_visits_of_a_patient_move_the_noisy_statistics_no_more_than_one_row_may()
    {
        var task = SchemaFederation.Of(new SimulationJob { Schema = Bounded });
        PartySamples all = task.Read(
            federation.Site("site", ListVisits(0, 10)).Data!, new(), roles: new(Schema.Target.Name) { Group = "patient" });
        var noise = new StatisticsNoise(PrivacyScope.Samples, Multiplier: 1, IsSecure: false);
        StatisticsQuery query = new StatisticsSurvey(task.Plan!, noise).Query!;

        IEnumerable<double> change = Answer(all.All).Zip(Answer(all.All[Visits..]), (with, without) => (with - without) / noise.Scale);

        Assert.InRange(Math.Sqrt(change.Sum(static one => one * one)), 0.5, 1);

        long[] Answer(int[] rows)
        {
            var answer = new long[query.Length];
            query.AddTo(answer, GroupColumns.Of(Bounded, all.Rows!, rows, hasNoise: true));
            return answer;
        }
    }
}
