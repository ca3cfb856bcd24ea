using System.Numerics.Tensors;
using Skein.Data;
using Skein.Data.Migrations;
using Skein.Data.Schemas;
using Skein.Data.Tests.Images;
using Skein.Federated;
using Skein.Federated.Ledger;
using Skein.Federated.Privacy;
using Skein.Jobs.Federated;
using Skein.TestKit;
using Skein.Workloads;
using Skein.Workloads.Tasks;
using Skein.Workloads.Trained;

namespace Skein.Cli.Tests.Neighbours;

/// <summary>
/// Runs every task, partition and reader on two inputs that differ by one protected unit, in a simulation and at a site. All other units
/// must keep their tensors, role and client, and that one must count at most once. Otherwise the job must be refused.
/// </summary>
[Trait("Tier", "Full")]
public sealed class NeighbourTests : IDisposable
{
    private static readonly string[] Partitions = ["iid", "quantity:1", "dirichlet:1", "shards:2", "column:ward", "drawn:5", "natural"];

    private readonly JobFederation federation = new();
    private readonly TrainedUnits units;

    public NeighbourTests() => units = new(federation);

    public static MatrixTheoryData<string, string> TasksAndPartitions => new(
        from task in TaskRegistry.All
        let type = task.GetType()
        where type.Assembly == typeof(LearningTask).Assembly && type.GetMethod(nameof(task.Federate))!.DeclaringType != typeof(LearningTask)
        select type.Name,
        Partitions);

    public static TheoryData<string, string> Readers =>
        [.. from one in DecidingRow.All from format in one.Value.Formats.Split(' ') select (one.Key, format)];

    public void Dispose() => federation.Dispose();

    [Theory]
    [MemberData(nameof(TasksAndPartitions))]
    public void One_unit_moves_no_other(string task, string partition)
    {
        SimulationJob job = WriteTask(task) with { Partition = partition };
        units.HoldsOut = true;
        bool isTable = job.Schema!.Image is null;
        bool hasClasses = job.Schema is { HasTarget: true, HasAnnotations: false };
        if (partition is "column:ward" or "natural") job = job with { Clients = null };
        string? refusal = partition switch
        {
            _ when task is "TreeTask" or "AutoTask" => "",
            "drawn:5" => "uses a sample many times",
            "natural" => "needs a workload",
            "column:ward" when !isTable => "no columns",
            "dirichlet:1" or "shards:2" when !hasClasses => "needs classes",
            _ => null,
        };
        if (refusal is not null)
        {
            Assert.Contains(refusal, Assert.Throws<UsageException>(() => units.List(job)).Message);
        }
        else if (isTable)
        {
            AssertNeighbours(job with { GroupColumn = "patient" }, () => RemoveRows(job.Data!, count: 2));
            AssertNeighbours(job, () => RemoveRows(job.Data!, count: 1));
        }
        else
        {
            AssertNeighbours(job, () => Array.ForEach(Directory.GetFiles(job.Data!, "0.*", SearchOption.AllDirectories), File.Delete));
        }
    }

    [Theory]
    [MemberData(nameof(Readers))]
    public void One_row_does_not_decide_how_the_others_are_read(string kind, string format)
    {
        DecidingRow row = DecidingRow.All[kind];
        string without = row.Write(federation.PathOf($"without.{format}"), hasOddRow: false);
        string with = row.Write(federation.PathOf($"with.{format}"), hasOddRow: true);
        TableOptions options = row.Options.Under(DataRuleSet.Latest) with { SkipBadRows = true };
        SimulationJob job = CreateJob(row.Schema, without, row.Write(federation.PathOf($"public.{format}"), hasOddRow: false));

        AssertNeighbours(job with { TableOptions = options }, () => File.Copy(with, without, overwrite: true), row.Refusal);
    }

    [Theory]
    [InlineData("iid", null, false)]
    [InlineData("iid", "patient", false)]
    [InlineData("column:ward", null, false)]
    [InlineData("column:ward", null, true)]
    public void One_unit_moves_no_other_into_the_rows_of_a_comparison(string partition, string? group, bool hasOnlyCategories)
    {
        SimulationJob job = WriteTask("TableNetworkTask") with { Partition = partition, GroupColumn = group, Compare = true };
        job = job with { TestData = null, Clients = partition == "iid" ? 3 : null };
        if (hasOnlyCategories)
        {
            IEnumerable<SchemaColumn> columns = job.Schema!.Columns.Select(static column =>
                column.Type == ColumnType.Identifier ? column : new(column.Name, ColumnType.Category));
            job = job with { Schema = job.Schema with { Columns = [.. columns] } };
        }

        Assert.All(units.List(job), list => Assert.InRange(list.Length, 1, group is null ? 59 : 29));
        AssertNeighbours(job, () => RemoveRows(job.Data!, count: group is null ? 1 : 2));
    }

    [Fact]
    public async Task One_empty_cell_does_not_decide_the_features()
    {
        SimulationJob job = PatientTable.Simulate(federation) with { Data = PatientTable.Write(federation, 0, 100), Rounds = 1 };
        job = job with { Schema = job.Schema! with { Columns = [.. job.Schema.Columns, new("day", ColumnType.Category)] } };
        job = job with { Privacy = job.Privacy with { StatisticsNoiseMultiplier = 1e4 } };
        string without = await DescribeAsync();
        File.AppendAllLines(job.Data!, [",,yes"]);

        Assert.Equal(without, await DescribeAsync());

        // The statistics drown, so the schema scales the columns.
        async Task<string> DescribeAsync() =>
            ModelFolder.Describe((await job.RunAsync()).Summary.RunDirectory).Preprocessing!["columns"]!.ToJsonString();
    }

    [Fact]
    public void A_row_of_totals_is_refused()
    {
        string data = TaskSamples.Lines(federation.PathOf(""), "sums.csv", ["y,x", "no,1", "yes,2", "no,3"]);
        SimulationJob job = CreateJob(DecidingRow.All["copy"].Schema, data, data);

        AssertNeighbours(job, () => File.AppendAllLines(data, ["Total,6"]), "a row of totals");
    }

    [Theory]
    [InlineData("ImageClassificationTask", "dark/0_mask.png", "seems to be the mask")]
    [InlineData("ImageClassificationTask", "dark/scan.dcm", "mixes DICOM files")]
    [InlineData("DetectionTask", "0.xml", "keep one format")]
    [InlineData("DetectionTask", "more/new.png", "move that folder")]
    public void One_file_does_not_decide_the_use_of_others(string task, string name, string refusal)
    {
        SimulationJob job = WriteTask(task);
        byte[] content = Path.GetExtension(name) switch
        {
            ".dcm" => new TestDicom(2, 2, 1, 2, 3, 4).Encode(),
            ".xml" => "<annotation/>"u8.ToArray(),
            _ => File.ReadAllBytes(Directory.GetFiles(job.Data!, "0.png", SearchOption.AllDirectories)[0]),
        };

        AssertNeighbours(job, () => TestImages.Save(Path.Combine(job.Data!, name), content), refusal);
    }

    [Fact]
    public async Task The_rows_do_not_decide_the_sampling_rate()
    {
        SimulationJob job = WriteTask("TableNetworkTask") with { Model = "linear", Rounds = 1, BatchSize = 250 };

        TrainSummary summary = (await (job with { Privacy = job.Privacy with { DeviceSamples = null } }).RunAsync()).Summary;

        Assert.Equal(0.25, RoundLedger.Verify(federation.PathOf("run/ledger.jsonl"), out _)[0].Privacy!.SamplingRate);
        Assert.Contains(summary.Notices, static notice => notice.Code == "assumed-sample-count");
    }

    [Fact]
    public async Task The_rows_do_not_decide_whether_a_site_can_afford_a_run()
    {
        SimulationJob table = WriteTask("TableNetworkTask");
        var privacy = new PrivacySettings { Scope = PrivacyScope.Samples, TargetEpsilon = 3, DeviceSamples = 100 };
        await federation.StartAsync(new() { Schema = table.Schema, Rounds = 2, Privacy = privacy });
        DeviceJob site = federation.Device("site", table.Data!);
        site = site with { Options = site.Options with { Policy = new() { MaximumEpsilon = 1 } } };

        var with = await Assert.ThrowsAsync<FederatedException>(() => site.RunAsync());
        RemoveRows(table.Data!, count: 1);
        var without = await Assert.ThrowsAsync<FederatedException>(() => site.RunAsync());

        Assert.Equal((with.Message, with.Refusal), (without.Message, without.Refusal));
        Assert.True(with.Refusal!.ExceedsBudget);
    }

    [Fact]
    public void The_rows_do_not_extend_a_listed_set_of_clients()
    {
        SimulationJob job = WriteTask("TableNetworkTask") with { Partition = "column:ward", Clients = null };
        File.AppendAllLines(job.Data!, ["1,1,a,p99,w9"]);

        Assert.Contains("the client 'w9'", Assert.Throws<UsageException>(() => units.List(job)).Message);
    }

    [Theory]
    [InlineData(null, "w9")]
    [InlineData("patient", "w0")]
    public void One_unit_does_not_create_an_unlisted_client(string? group, string client)
    {
        SimulationJob job = WriteTask("TableNetworkTask") with { Partition = "column:ward", Clients = null };
        job = job with { Schema = job.Schema! with { Columns = [.. job.Schema.Columns.SkipLast(1)] } };
        Assert.NotEmpty(units.List(job));
        File.AppendAllLines(job.Data!, ["1,1,a,p99,w9"]);

        var error = Assert.Throws<UsageException>(() => units.List(job with { GroupColumn = group }));

        Assert.Contains($"the client '{client}' in a single protected row or group", error.Message);
    }

    [Fact]
    public void Without_a_seed_no_two_simulations_deal_alike()
    {
        SimulationJob job = WriteTask("TableNetworkTask");
        job = job with { Privacy = job.Privacy with { NoiseSeed = null } };

        Assert.NotEqual(units.List(job)[0], units.List(job)[0]);
    }

    [Theory]
    [InlineData(PrivacyScope.Samples, false)]
    [InlineData(PrivacyScope.Updates, false)]
    [InlineData(PrivacyScope.Clients, false)]
    [InlineData(PrivacyScope.Clients, true)]
    public async Task A_client_without_rows_takes_part_like_the_others(PrivacyScope scope, bool isSecure)
    {
        string data = DecidingRow.All["copy"].Write(federation.PathOf("few.csv"), hasOddRow: false);
        DataSchema schema = DecidingRow.All["copy"].Schema with { Columns = [new("x", ColumnType.Number) { Minimum = 0, Maximum = 9 }] };
        SimulationJob job = CreateJob(schema, data, data) with { Clients = 10, Rounds = 1, Model = "linear", Compare = isSecure };
        int? samples = scope == PrivacyScope.Samples ? 1 : null;
        job = job with { Privacy = job.Privacy with { Scope = scope, SecureAggregation = isSecure, DeviceSamples = samples } };

        TrainSummary summary = (await job.RunAsync()).Summary;

        Assert.Equal(10, summary.Clients);
        Assert.True(double.IsFinite(summary.TestLoss));
    }

    [Theory]
    [Trait("Duration", "Long")]
    [InlineData("mlp", null)]
    [InlineData("mlp", "patient")]
    [InlineData("linear", "patient")]
    public async Task One_unit_moves_a_batched_step_by_the_clipping_norm(string model, string? group)
    {
        const double Clip = 0.01;
        string data = federation.Site("all", HospitalFederation.ListVisits(0, 10)).Data!;
        DataSchema schema = HospitalFederation.Schema;
        schema = schema with { Columns = [schema.Columns[0] with { Minimum = 1e6, Maximum = 3e6 }, schema.Columns[1]] };
        SimulationJob job = CreateJob(schema, data, federation.Site("test", HospitalFederation.ListVisits(1, 2)).Data!);

        // One step on all units, whose sum is divided by 10. The statistics drown, so the schema scales the columns.
        job = job with { Model = model, GroupColumn = group, Clients = 1, Rounds = 1, LocalEpochs = 1, BatchSize = 10 };
        job = job with { Optimizer = "sgd", LearningRate = 10 };
        job = job with { Privacy = job.Privacy with { Clip = Clip, StatisticsNoiseMultiplier = 1e4 } };
        float[] without = await TrainAsync();
        File.AppendAllLines(data, Enumerable.Repeat("odd,street,note,1e30,ward9,yes", group is null ? 1 : HospitalFederation.Visits));

        Assert.Equal(Clip, TensorPrimitives.Distance(await TrainAsync(), without), 1e-3 * Clip);

        async Task<float[]> TrainAsync()
        {
            using TrainedModel trained = TrainedModel.Load((await job.RunAsync()).Summary.RunDirectory);
            return [.. trained.Module.parameters().SelectMany(static parameter => parameter.data<float>().ToArray())];
        }
    }

    private static void RemoveRows(string table, int count) =>
        File.WriteAllLines(table, File.ReadAllLines(table).Where((_, line) => line == 0 || line > count));

    private void AssertNeighbours(SimulationJob job, Action change, string? refusal = null)
    {
        string[][] before = units.List(job);
        change();
        if (refusal is null)
        {
            Assert.All(before.Zip(units.List(job), TrainedUnits.CountDifferences), static count => Assert.InRange(count, 0, 1));
            return;
        }

        Assert.Contains(refusal, Assert.Throws<UsageException>(() => units.List(job)).Message);
        Assert.Contains(refusal, Assert.Throws<UsageException>(() => units.ListAtSite(job)).Message);
    }

    // In a table, each patient has two rows, which other patients repeat. The first patient is alone in a ward.
    private SimulationJob WriteTask(string task)
    {
        TaskSample sample = TaskSamples.All[task];
        string data = sample.Write(Directory.CreateDirectory(federation.PathOf("private")).FullName);
        string test = sample.Write(Directory.CreateDirectory(federation.PathOf("public")).FullName);
        DataSchema schema = SchemaFiles.Draft(sample.Job, test);
        if (schema.Image is null)
        {
            string[] lines = File.ReadAllLines(data);
            IEnumerable<string> rows = Enumerable.Range(0, 60).Select(row => $"{lines[1 + (row % 7)]},p{row / 2},w{Math.Min(row / 2, 2)}");
            File.WriteAllLines(data, rows.Prepend($"{lines[0]},patient,ward"));
            schema = schema with { Columns = [.. schema.Columns, new("ward", ColumnType.Identifier) { Values = ["w0", "w1", "w2"] }] };
        }

        return CreateJob(schema, data, test) with { Model = sample.Job.Model };
    }

    private SimulationJob CreateJob(DataSchema schema, string data, string test) => new()
    {
        Schema = schema,
        Data = data,
        TestData = test,
        Clients = 3,
        Workers = 1,
        Privacy = new() { Scope = PrivacyScope.Samples, NoiseMultiplier = 1, NoiseSeed = 1, DeviceSamples = 10 },
        RunDirectory = federation.PathOf("run"),
    };
}
