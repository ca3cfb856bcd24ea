using Skein.Data;
using Skein.Data.Schemas;
using Skein.Federated.Privacy;
using Skein.Jobs.Federated.Data;
using Skein.Jobs.Federated.Tasks;
using Skein.TestKit;

namespace Skein.Cli.Tests.Splitting;

/// <summary>The rows that a simulation and a site take from a folder of tables. A row's one input is its number.</summary>
public sealed class SiteTableSourceTests : IDisposable
{
    private static readonly DataSchema Schema = new()
    {
        Target = new("sick", ColumnType.Category) { Values = ["no", "yes"] },
        Columns = [new("weight", ColumnType.Number)],
    };

    private static readonly int[] Trained = [.. Enumerable.Range(0, 60)];
    private static readonly int[] Validated = [.. Enumerable.Range(100, 8)];
    private static readonly int[] Tested = [.. Enumerable.Range(200, 10)];

    private readonly JobFederation federation = new();

    public void Dispose() => federation.Dispose();

    [Theory]
    [InlineData("train.csv", "val.csv", "test.csv")]
    [InlineData("train/1.csv", "dev/1.csv", "test/1.csv")]
    [InlineData("claims_train.csv", "claims_valid.csv", "claims_test.csv")]
    public void Named_files_are_the_splits(string training, string validation, string test)
    {
        Write(training, Trained);
        Write(validation, Validated);
        Write(test, Tested);
        File.WriteAllText(federation.PathOf("data/eval.py"), "print()");

        Assert.All(ReadEveryWay(new()), static sides => Assert.Equal([Trained, Validated, Tested], sides));
    }

    [Fact]
    public void Without_a_test_file_the_validation_file_is_scored()
    {
        Write("train.csv", Trained);
        Write("val.csv", Validated);

        Assert.All(ReadEveryWay(new()), static sides =>
        {
            Assert.Equal(Trained, sides[0].Concat(sides[1]).Order());
            Assert.Equal(Validated, sides[2]);
        });
    }

    [Fact]
    public void A_copy_of_a_validation_row_and_a_file_beside_the_splits_are_not_trained_on()
    {
        Write("train.csv", [.. Trained, Validated[0]]);
        Write("val.csv", Validated);
        Write("test.csv", Tested);
        Write("archive.csv", [300, 301]);

        Assert.All(ReadEveryWay(new()), static sides => Assert.Equal([Trained, Validated, Tested], sides));
    }

    [Theory]
    [InlineData(PrivacyScope.Updates, 6)]
    [InlineData(PrivacyScope.Samples, 6)]
    [InlineData(null, 5)]
    public void A_private_or_a_released_training_leaves_the_validation_file_out(PrivacyScope? scope, int rules)
    {
        Write("train.csv", Trained);
        Write("val.csv", Validated);
        Write("test.csv", Tested);
        var job = new SimulationJob { Privacy = new() { Scope = scope } };

        Assert.All(ReadEveryWay(job with { Spec = job.Spec with { DataRules = rules } }), static sides =>
        {
            Assert.Equal(Trained, sides[0].Concat(sides[1]).Order());
            Assert.Equal(Tested, sides[2]);
        });
    }

    [Fact]
    public void A_private_simulation_does_not_score_its_validation_file_in_place_of_an_unlabeled_test_file()
    {
        Write("train.csv", Trained);
        Write("val.csv", Validated);
        File.WriteAllLines(federation.PathOf("data/test.csv"), ["weight", "1.5"]);

        MessageAssert.Names("pass public data as --test-data", Assert.Throws<UsageException>(() =>
            Read(new() { Privacy = new() { Scope = PrivacyScope.Updates } })).Message);
    }

    [Fact]
    public void A_share_replaces_the_validation_file_and_keeps_the_test_file()
    {
        Write("train.csv", Enumerable.Range(1000, 200));
        Write("val.csv", Validated);
        Write("test.csv", Tested);
        var job = new SimulationJob { Schema = Schema, Data = federation.PathOf("data"), ValidationSplit = 0.25 };

        int[][] sides = ListSides(SiteSplit.Read(job, SchemaFederation.Of(job), sourceColumn: null));

        Assert.Equal((150, 50), (sides[0].Length, sides[1].Length));
        Assert.Equal(Tested, sides[2]);
    }

    [Theory]
    [InlineData("")]
    [InlineData("weight,sick\n")]
    [InlineData("weight\n100.5\n")]
    public void A_validation_file_without_labels_is_left_out(string content)
    {
        Write("train.csv", Trained);
        Write("test.csv", Tested);
        File.WriteAllText(federation.PathOf("data/val.csv"), content);

        Assert.All(ReadEveryWay(new()), static sides =>
        {
            Assert.Equal(Trained, sides[0].Concat(sides[1]).Order());
            Assert.Equal(Tested, sides[2]);
        });
    }

    [Fact]
    public void A_refit_trains_on_no_named_split()
    {
        Write("train.csv", Trained);
        Write("val.csv", Validated);
        Write("test.csv", Tested);

        Assert.All(Read(new() { Refit = true }), static split => Assert.Equal(Trained, ListRows(split.All).Order()));
    }

    [Theory]
    [InlineData("train.csv val.csv test.csv", 6, "test.csv")]
    [InlineData("train.csv val.csv", 6, "val.csv")]
    [InlineData("train.csv val.csv", 5, "train.csv")]
    [InlineData("claims_train.csv claims_test.csv", 6, "claims_test.csv")]
    [InlineData("train.csv archive.csv", 6, "train.csv")]
    public void A_simulation_without_rounds_scores_the_held_out_file(string files, int rules, string scored)
    {
        string[] names = files.Split(' ');
        foreach ((int number, string name) in names.Index()) Write(name, [number]);
        var job = new SimulationJob { Schema = Schema };
        var task = SchemaFederation.Of(job with { Spec = job.Spec with { DataRules = rules } });
        var sources = new SiteSources(task, OwnFiles.Find(federation.PathOf("data"), test: null), job.TableOptions, task.Rules);

        var rows = new Selection(task.Read(sources.ChooseScored(new(Schema.Target.Name))));

        Assert.Equal([Array.IndexOf(names, scored)], ListRows(rows));
    }

    [Fact]
    public void Under_the_privacy_of_samples_a_site_marks_the_test_rows_that_it_trains_on()
    {
        Write("train.csv", Trained);
        Write("test.csv", [58, 59, 60]);

        SiteSplit[] splits = Read(new() { Privacy = new() { Scope = PrivacyScope.Samples } });

        Assert.All(splits, static split => Assert.Equal([true, true, false], split.SeenTests!));
        Assert.All(splits, static split => Assert.Equal(Trained, ListSides(split)[0]));
    }

    private static int[][] ListSides(SiteSplit split) => [ListRows(split.Train), ListRows(split.Validation), ListRows(split.Test)];

    private static int[] ListRows(Selection? side) =>
        side?.Rows.Select(row => (int)side.Samples.Rows!.Inputs[0].Numbers[row]).ToArray() ?? [];

    private int[][][] ReadEveryWay(SimulationJob job) => Array.ConvertAll(Read(job), ListSides);

    private SiteSplit[] Read(SimulationJob job)
    {
        string data = federation.PathOf("data");
        job = job with { Schema = Schema, Data = data };
        var task = SchemaFederation.Of(job);
        DeviceJob site = federation.Device("site", data);
        return [SiteSplit.Read(job, task, sourceColumn: null), SiteSplit.Read(site, task, OwnFiles.Find(data, test: null))];
    }

    private void Write(string name, IEnumerable<int> rows)
    {
        string path = federation.PathOf($"data/{name}");
        Directory.CreateDirectory(Path.GetDirectoryName(path)!);
        File.WriteAllLines(path, rows.Select(static row => $"{row}.5,{Schema.Target.Values[row % 2]}").Prepend("weight,sick"));
    }
}
