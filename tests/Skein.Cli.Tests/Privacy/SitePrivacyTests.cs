using System.Runtime.InteropServices;
using System.Text;
using System.Text.Json;
using Google.Protobuf;
using Skein.Data;
using Skein.Data.Preprocessing;
using Skein.Data.Preprocessing.Encoders;
using Skein.Data.Schemas;
using Skein.Federated.Devices.Protocol;
using Skein.Federated.Devices.Statistics;
using Skein.Federated.Simulation;
using Skein.Jobs.Federated.Scoring;
using Skein.Jobs.Federated.Sites;
using Skein.Jobs.Federated.Tasks;
using Skein.Jobs.Federated.Trees;
using Skein.TestKit;
using Skein.Training.Data;
using Skein.Workloads;
using Skein.Workloads.Tasks;
using TorchSharp;
using static Skein.Cli.Tests.HospitalFederation;

namespace Skein.Cli.Tests;

/// <summary>What leaves a site, what it accepts, and what it is warned of.</summary>
public sealed class SitePrivacyTests : IDisposable
{
    private readonly JobFederation federation = new();

    public void Dispose() => federation.Dispose();

    [Fact]
    public void No_block_of_test_rows_is_left_to_large_sites()
    {
        HashSet<int> reached = [];
        for (int site = 0; site < 100; site++)
        {
            using var test = new InMemoryDataset(torch.full([4, 1], (float)site), torch.zeros(4));
            int[] blocks = PooledScoring.AssignBlocks(test, units: [0, 0, 1, 2], blocks: 32);
            Assert.Equal((blocks[0], 3), (blocks[1], blocks.Distinct().Count()));
            reached.UnionWith(blocks);
        }

        Assert.Equal(Enumerable.Range(0, 32), reached.Order());
    }

    [Theory]
    [InlineData("trees", 300, Traits = ["Duration", "Long"])]
    [InlineData("trees", 40)]
    [InlineData("linear", 300)]
    [InlineData("linear", 40, Traits = ["Duration", "Long"])]
    [Trait("Tier", "Full")]
    public async Task The_coordinator_gets_no_name_and_no_figure_of_one_site(string model, int largest)
    {
        int[] patients = [largest, largest / 2, 15];
        List<IMessage>[] sent = [[], [], []];
        SchemaColumn[] personal = Array.ConvertAll(["patient", "street", "note"], name => new SchemaColumn(name, ColumnType.Category));
        CoordinatorJob job = JobOf(model, 3) with
        {
            Schema = Schema with { Columns = [.. Schema.Columns, .. personal] },
            Privacy = new() { SecureAggregation = true },
        };

        (TrainSummary summary, DeviceResult[] sites) = await federation.RunAsync(job, Record);

        var agreed = TablePreprocessor.FromJson(ModelFolder.Describe(summary.RunDirectory).Preprocessing!);
        IEnumerable<string> learned = agreed.Columns.OfType<CategoryEncoder>().SelectMany(static column => column.Values);
        // These trees split on the marker alone, and keep no value of a column that they do not read.
        Assert.Equal(model == "trees" ? [] : ["ward0", "ward1", "ward2"], learned.Except([""]));
        IMessage[] received = [.. sent.SelectMany(static own => own)];
        Assert.All(received, static message => Assert.Equal(-1, message.ToByteArray().AsSpan().IndexOf("planted"u8)));

        // A count is small, and a masked number is so once in 2^43 times.
        Assert.DoesNotContain(received.SelectMany(ReadVector), static value => value is >= 0 and < 1 << 21);

        // The calibration has two class counts, and two blocks that each begin with a confusion matrix.
        long[] total = model == "trees"
            ? TreeFederation.Parse(received.OfType<SiteStep>().Last().Content.ToByteArray()).Calibration!
            : MemoryMarshal.Cast<byte, long>(File.ReadAllBytes(federation.PathOf("state/statistics/held-out-1"))).ToArray();
        long untested = (patients.Sum() * Visits) - summary.TestRows!.Value;
        int trained = sites.Sum(static site => site.Samples);
        Assert.Equal(trained, total[..2].Sum(GroupCounts.RowsOf));
        Assert.Equal(trained / Visits, GroupCounts.GroupsOf(total[0]));
        Assert.Equal(untested - trained, total[2..6].Sum());
        Assert.Equal(largest == 40 ? untested : 0, total.Skip(1 + (total.Length / 2)).Take(4).Sum());
        Assert.NotNull(summary.DecisionThreshold);

        IEnumerable<JsonElement> lines = File.ReadLines(federation.PathOf("2-state/sent.jsonl")).Select(line => JsonElement.Parse(line));
        Assert.Equal(
            sent[2].Select(static message => (message.CalculateSize(), ReadVector(message).Length > 0)),
            lines.Select(static line => (line.GetProperty("bytes").GetInt32(), line.GetProperty("masked").GetBoolean())));
        Assert.Equal(sent[2].Sum(static message => message.CalculateSize()), sites[2].Sent!.Kinds.Sum(static kind => kind.Bytes));
        Assert.Equal(sent[2].Count(static message => ReadVector(message).Length > 0), sites[2].Sent!.Kinds.Sum(static kind => kind.Masked));

        DeviceJob Record(int number)
        {
            DeviceJob site = federation.Site($"{number}", ListVisits(number, patients[number]));
            var options = site.Options with { Sent = new(site.Options) { Observer = sent[number].Add } };
            return site with { Options = options, GroupColumn = "patient", Ignore = ["note"], Schema = job.Schema };
        }
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task No_text_of_a_DICOM_header_is_sent_stored_or_printed()
    {
        string[] folders = [.. Enumerable.Range(0, 2).Select(site => WriteScans(federation.PathOf($"scans{site}"), site, patients: 15))];
        string alone = federation.PathOf("alone"), schema = federation.PathOf("schema.json");
        List<IMessage>[] sent = [[], []];
        List<string> texts = [];
        await PrintAsync("data", "inspect", folders[0], "--write-schema", schema);
        await PrintAsync("train", folders[0], "--epochs", "1", "--run-dir", alone, "--json");
        await PrintAsync("report", alone, "--output", federation.PathOf("report.html"));
        var job = new CoordinatorJob { Schema = DataSchema.Load(schema), MinimumClients = 2, Rounds = 1 };

        (TrainSummary shared, DeviceResult[] sites) = await federation.RunAsync(job, Record);

        IEnumerable<byte[]> written = Directory.GetFiles(federation.PathOf(""), "*", SearchOption.AllDirectories)
            .Where(static file => !Path.GetFileName(file).StartsWith("IM", StringComparison.Ordinal)).Select(File.ReadAllBytes);
        IEnumerable<byte[]> messages = sent.SelectMany(static own => own).Select(static message => message.ToByteArray());
        texts.AddRange(written.Concat(messages).Select(static bytes => Encoding.Latin1.GetString(bytes)));
        Assert.All(texts, static text => Assert.DoesNotMatch($"planted|(?<![0-9.]){TestDicom.BirthDate}", text));
        foreach (DeviceResult site in sites)
        {
            Assert.Contains(site.Notices, static notice => notice.Text.Contains("15 patients", StringComparison.Ordinal));
            Assert.Equal(0, site.Samples % 4);
            Assert.Equal(("-1024:255", "-1024:255"), (ReadRange(shared.RunDirectory), ReadRange(site.RunDirectory)));
        }

        Assert.Equal("patient", SchemaFederation.Of(job).FindGroupColumn(federation.Device("0", folders[0])));

        static string? ReadRange(string run) => ModelFolder.Describe(run).Preprocessing!["pixel_range"]?.ToString();

        async Task PrintAsync(params string[] command)
        {
            (int exitCode, string[] output, string[] errors) = await InProcess.RunAsync(command);
            Assert.True(exitCode == 0, string.Join('\n', errors));
            texts.AddRange([.. output, .. errors]);
        }

        DeviceJob Record(int number)
        {
            DeviceJob site = federation.Device($"{number}", folders[number]);
            return site with { Options = site.Options with { Sent = new(site.Options) { Observer = sent[number].Add } } };
        }
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_job_beyond_the_accepted_schema_changes_no_file_at_either_party()
    {
        Task server = await federation.StartAsync(JobOf("linear", 1));
        DeviceJob site = federation.Site("site", ListVisits(0, 10));
        string before = federation.Snapshot();
        (DataSchema Accepted, string Reason)[] narrower =
        [
            (Schema with { Columns = [Schema.Columns[0]] }, "reads the column 'ward'"),
            (Schema with { Target = Schema.Target with { Name = "cured" } }, "target 'sick'"),
            (Schema with { Target = Schema.Target with { Values = ["no", "maybe"] } }, "further value 'yes'"),
            (Schema with { MinimumCount = 6 }, "min_count is 5, below 6"),
        ];

        foreach ((DataSchema accepted, string reason) in narrower)
        {
            Assert.Contains(reason, (await Assert.ThrowsAsync<UsageException>(() => (site with { Schema = accepted }).RunAsync())).Message);
        }

        Assert.Equal(before, federation.Snapshot());
        await Task.WhenAll(server, (site with { Schema = Schema with { MinimumCount = 4 } }).RunAsync());
    }

    [Theory]
    [InlineData("street", null)]
    [InlineData("ward,street", null)]
    [InlineData(null, "street")]
    public void A_coordinator_splits_by_an_excluded_column_only_if_the_site_names_it(string? group, string? time)
    {
        var task = SchemaFederation.Of(new CoordinatorJob { Schema = Schema, GroupColumn = group, TimeColumn = time });
        DeviceJob site = federation.Site("site", ListVisits(0, 1));

        Assert.Same(task, task.ForDevice(site));
        Assert.Same(task, task.ForDevice(site with { Schema = Schema, GroupColumn = group, TimeColumn = time }));
        Assert.Throws<UsageException>(() => task.ForDevice(site with { Schema = Schema }));
        Assert.Throws<UsageException>(() => task.ForDevice(site with { Ignore = ["note, Street"] }));
    }

    [Theory]
    [InlineData("ward0", "ward0", false, null)]
    [InlineData("note,1", "note,91", false, "'marker' lies from")]
    [InlineData("ward", "unit", false, "'ward' has")]
    [InlineData("ward[012]", "", false, "'ward' is empty")]
    [InlineData("ward2", "annex", true, "annex")]
    public void A_site_is_warned_of_columns_that_differ(string pattern, string replacement, bool isLate, string? warning)
    {
        var task = SchemaFederation.Of(new SimulationJob { Schema = Schema });
        IEnumerable<string> changed = ListVisits(1, 20).Where(static visit => visit.Contains("note,1", StringComparison.Ordinal))
            .Select(visit => System.Text.RegularExpressions.Regex.Replace(visit, pattern, replacement));
        PartySamples[] sites = Array.ConvertAll([ListVisits(0, 60), changed], rows => task.Read(federation.Site("a", rows).Data!, new()));
        LocalColumns[] columns = Array.ConvertAll(sites, static site => ColumnPooling.ColumnsOf(Schema, site.Rows!, site.All));
        TablePreprocessor agreed = ColumnPooling.Fit(Schema, SimulatedStatistics.Compute(task.Plan!, isLate ? columns[..1] : columns));

        Notice[] notices = [.. ColumnChecks.Compare(sites[1].Rows!, columns[1], agreed)];

        if (warning is null) Assert.Empty(notices);
        else Assert.Contains(warning, Assert.Single(notices).Text);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Only_the_site_with_inverted_labels_is_warned()
    {
        IEnumerable<string> inverted =
            ListVisits(1, 10).Select(static visit => visit.EndsWith('s') ? $"{visit[..^3]}no" : $"{visit[..^2]}yes");

        (_, DeviceResult[] sites) = await federation.RunAsync(
            JobOf("trees", 2), number => federation.Site($"{number}", number == 0 ? ListVisits(0, 100) : inverted));

        Assert.Equal([false, true], sites.Select(static site => site.Notices.Any(static notice => notice.Code == "site-difference")));
    }

    private static long[] ReadVector(IMessage message)
    {
        ByteString content = message switch
        {
            AnswerPart answer => answer.Content,
            UploadPart update => update.Content,
            SiteStep { Kind: SiteStep.Types.Kind.Sum } step => step.Content,
            _ => ByteString.Empty,
        };
        return MemoryMarshal.Cast<byte, long>(content.Span).ToArray();
    }
}
