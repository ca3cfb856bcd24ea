using System.Collections.Concurrent;
using Skein.Cli.Tests.Faults;
using Skein.Data.Prediction;
using Skein.Export;
using Skein.Jobs.Specification;
using Skein.Jobs.Tuning;
using Skein.TestKit;

namespace Skein.Cli.Tests;

/// <summary>What a C# program reads: properties instead of flags, and progress as a line.</summary>
public sealed class LibraryMessageTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-messages-").FullName;

    private static CancellationToken Token => TestContext.Current.CancellationToken;

    private JobSpec Job => new() { Target = "y", Model = "trees", Trees = 2, RunDirectory = Path.Combine(folder, "run") };

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Theory]
    [InlineData("correct it, or pass --skip-bad-rows to skip", "correct it, or set SkipBadRows to skip")]
    [InlineData("--task forecast needs --time-column", "Task = \"forecast\" needs TimeColumn")]
    [InlineData("--model trees takes no --learning-rate 0.5.", "Model = \"trees\" takes no LearningRate = 0.5.")]
    [InlineData("as in --target sales (--group-column store)", "as in Target = \"sales\" (GroupColumn = \"store\")")]
    [InlineData("pass --time-column day --horizon 14", "set TimeColumn = \"day\", Horizon = 14")]
    [InlineData("--known-columns names '--seed'", "KnownColumns names '--seed'")]
    [InlineData("the model's --target isn't 'a --seed 1'", "the model's Target isn't 'a --seed 1'")]
    [InlineData("(--column 'a, b:text' --column c:number)", "(Columns = [\"a, b:text\", \"c:number\"])")]
    [InlineData("pass --ignore notes, or --balance false", "set Ignore = [\"notes\"], or Balance = false")]
    [InlineData("pass --decimal , or --missing \"\"", "set DecimalMark = \",\" or Missing = \"\"")]
    [InlineData("run skein train a.csv --target y; remove --seed", "run skein train a.csv --target y; remove Seed")]
    [InlineData("/data/--seed and --seed.csv lack --nodes 2", "/data/--seed and --seed.csv lack --nodes 2")]
    [InlineData("with the property TextEncoding or --encoding (such as", "with the property TextEncoding or --encoding (such as")]
    public void Only_flags_are_reworded(string message, string expected) => Assert.Equal(expected, JobBoundary.OfSpec.Reword(message));

    [Fact]
    public void Every_flag_becomes_a_public_property()
    {
        Assert.All(JobOption.Flags, static flag => Assert.NotNull(typeof(JobSpec).GetProperty(JobBoundary.OfSpec.Reword(flag.Name))));
        Assert.All(
            PredictionBoundary.ListOfTraining(),
            static copy => Assert.Equal(JobOption.Get(copy.Flag).Property, copy with { Name = copy.Name["JobSpec.".Length..] }));
    }

    [Fact]
    public void A_reworded_exception_keeps_its_type_and_its_details()
    {
        var original = new FileNotFoundException("pass --test-data", "a.csv", new IOException()) { HResult = 2, Data = { ["row"] = 7 } };
        var error = Assert.Throws<FileNotFoundException>(() => JobBoundary.OfSpec.Run(Fail));

        Assert.Equal(("set TestData", "a.csv", original.InnerException), (error.Message, error.FileName, error.InnerException));
        Assert.Equal((2, 7), (error.HResult, (int?)error.Data["row"]));
        Assert.Contains(nameof(Fail), error.StackTrace, StringComparison.Ordinal);

        void Fail() => throw original;
    }

    [Theory]
    [InlineData(1)]
    [InlineData(2)]
    [Trait("Tier", "Full")]
    public async Task A_bad_row_names_the_property_on_any_number_of_workers(int workers)
    {
        string data = WriteTable("too,many,cells,here");
        ConcurrentQueue<string> lines = [];
        JobRunner runner = NewTaskTests.Runner with { Logger = new LineWatch(lines.Enqueue) };

        var error = await Assert.ThrowsAsync<UsageException>(() => runner.TrainAsync(data, Job with { Workers = workers }, Token));

        MessageAssert.Names("SkipBadRows", error.Message);
        Assert.DoesNotContain(" --", string.Concat(lines), StringComparison.Ordinal);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task Notices_predictions_and_exports_name_properties()
    {
        string data = WriteTable();
        ConcurrentQueue<string> lines = [];
        var runner = new JobRunner { Logger = new LineWatch(lines.Enqueue) };
        using TableModel model = await runner.TrainAsync(data, Job with { Transport = "tcp" }, Token);

        var predicting = Assert.Throws<UsageException>(() => model.PredictMany<int>(data, new() { Top = 3 }));
        var exporting = await Assert.ThrowsAsync<ArgumentException>(
            () => ModelExporter.ExportAsync(model.Path, Path.Combine(folder, "a.onnx"), new() { Prune = 0.5 }));

        MessageAssert.Names("Transport…Strategy", model.Summary!.ForPeople());
        MessageAssert.Names("Transport…Strategy", string.Join('\n', lines));
        MessageAssert.Names("Top…JobSpec.Task = \"recommend\"", predicting.Message);
        MessageAssert.Names("Prune…Quantization", exporting.Message);
    }

    [Fact]
    public async Task Studies_and_federations_name_their_own_properties()
    {
        var study = new Study(SearchSpace.Parse("trees=int(1,2)")) { Parallel = 0 };

        var tuning = await Assert.ThrowsAsync<UsageException>(() => new JobTuner().RunAsync(study, Job, Token));
        var simulating = await Assert.ThrowsAsync<UsageException>(() => new SimulationJob { InitFrom = "run" }.RunAsync(Token));
        var coordinating = Assert.Throws<UsageException>(new CoordinatorJob { Rounds = 0 }.Validate);

        MessageAssert.Names("Parallel", tuning.Message);
        MessageAssert.Names("InitFrom…Rounds = 0", simulating.Message);
        MessageAssert.Names("Rounds…InitFrom", coordinating.Message);
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_nested_anonymous_member_is_named()
    {
        var rows = new[] { new { Address = new { Town = "Oslo" } } };
        var error = await Assert.ThrowsAsync<UsageException>(() => new JobRunner().TrainAsync(rows, Job, Token));
        MessageAssert.Names("'Address' is an anonymous object", error.Message);
    }

    [Fact]
    public void Progress_prints_as_a_line()
    {
        Assert.Equal("epoch 2/3  step 5/9  loss 0.2500", $"{JobProgress.At(new("step", 9) { Epochs = 3 }, 5, 0.25, epoch: 1)}");
        Assert.Equal("round 5 of at most 9", $"{JobProgress.At(new("round", 9) { StopsEarly = true }, 5, null)}");
        Assert.Equal("candidate 2/2 (mlp)", $"{JobProgress.At(new("candidate", 2) { Candidates = ["trees", "mlp"] }, 2, null)}");
    }

    private string WriteTable(params string[] more) =>
        TaskSamples.Lines(folder, "a.csv", ["x,y", .. Enumerable.Range(0, 60).Select(static row => $"{row}.5,{row % 2}"), .. more]);
}
