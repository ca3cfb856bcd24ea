using System.Text.Json;
using Skein.Cli.Tests.Groups;
using Skein.Core.Notices;
using Skein.Data;
using Skein.Data.Schemas;
using Skein.Federated;
using Skein.Federated.Devices.Statistics;
using Skein.Federated.Ledger;
using Skein.Federated.Privacy;
using Skein.Jobs.Federated.Data;
using Skein.Jobs.Federated.Tasks;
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
            Privacy = new() { Scope = PrivacyScope.Samples, NoiseMultiplier = 2, DeviceSamples = 20 },
            RunDirectory = federation.PathOf("run"),
        };

        TrainSummary summary = (await (job with { Clients = 2 }).RunAsync()).Summary;
        var error = await Assert.ThrowsAsync<UsageException>(() => (job with { Partition = "column:ward" }).RunAsync());

        RoundPrivacy spent = RoundLedger.Verify(federation.PathOf("run/ledger.jsonl"), out _)[0].Privacy!;
        Assert.Equal(("group", "group", 5 / 20.0), (summary.PrivacyUnit, spent.Unit, spent.SamplingRate));
        Assert.StartsWith("40 groups of GroupColumn lie at several clients", error.Message);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Further_copies_of_a_patients_scans_do_not_change_a_private_model()
    {
        var clips = new TestClips(federation.PathOf(""));
        var job = new SimulationJob
        {
            Schema = new() { Target = new("label", ColumnType.Category) { Values = ["a", "b"] }, Image = new(16, 16, 1) },
            Data = clips.Write("folders", "set", ..4),
            TestData = clips.Write("folders", "test", 4..6),
            GroupColumn = "subfolder",
            Clients = 1,
            Rounds = 1,
            LocalEpochs = 1,
            Workers = 1,
            Privacy = new() { Scope = PrivacyScope.Samples, NoiseMultiplier = 1, NoiseSeed = 1, DeviceSamples = 4 },
            RunDirectory = federation.PathOf("run"),
        };

        TrainSummary once = (await job.RunAsync()).Summary;
        foreach (string scan in Directory.GetFiles(federation.PathOf("set/a/clip-0"))) File.Copy(scan, $"{scan}.png");
        TrainSummary twice = (await job.RunAsync()).Summary;

        // The patient's mean gradient is the same. Clipped one by one, the scans would count double.
        Assert.Equal("group", twice.PrivacyUnit);
        Assert.Equal(once.TestLoss, twice.TestLoss, 1e-6);
    }

    [Fact]
    public void Scans_without_a_group_form_one_and_are_noted()
    {
        var clips = new TestClips(federation.PathOf(""));
        string data = clips.Write("folders", "set", ..2);
        clips.Write("flat", "set", 2..4);
        var schema = new DataSchema { Target = new("label", ColumnType.Category) { Values = ["a", "b"] }, Image = new(16, 16, 1) };
        var task = SchemaFederation.Of(new SimulationJob { Schema = schema, Privacy = new() { Scope = PrivacyScope.Samples } });
        NoticeLog.Begin();

        var split = SiteSplit.Read(federation.Device("site", data) with { GroupColumn = "subfolder" }, task, new(data, null));

        Assert.Equal([6, 6, 12], RowGroups.Of(split).Train!.CountBy(static group => group).Select(static one => one.Value).Order());
        Assert.Contains(NoticeLog.All, static notice => notice.Text.StartsWith("12 of 24 samples have no", StringComparison.Ordinal));
    }

    [Theory]
    [InlineData("patient", 3)]
    [InlineData("visitor", null)]
    public void Test_data_has_groups_if_it_has_the_column(string column, int? groups)
    {
        DeviceJob site = federation.Site("site", ListVisits(0, 10)) with { GroupColumn = "patient" };
        string test = TaskSamples.Lines(federation.PathOf(""), "test.csv", ListVisits(1, 3).Prepend($"{column},a,b,marker,ward,sick"));

        var split = SiteSplit.ReadWhole(site, SchemaFederation.Of(JobOf("linear", 1)), new(site.Data!, test));

        Assert.Equal(groups, RowGroups.Of(split).Test?.Distinct().Count());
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
