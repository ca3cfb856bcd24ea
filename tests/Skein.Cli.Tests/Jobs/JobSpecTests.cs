using System.Text;
using Skein.Cli.Tests.Faults;
using Skein.Cli.Train;
using Skein.Jobs.Specification;
using Skein.Jobs.Strategies;

namespace Skein.Cli.Tests;

/// <summary>A job specification survives JSON, YAML and the command line, and a mistake in one is named with its line.</summary>
public sealed class JobSpecTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-spec-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public void Every_option_survives_json_and_the_command_line()
    {
        JobSpec spec = OptionSamples.Settable.Index().Aggregate(new JobSpec(), static (spec, entry) => spec.With(
            entry.Item.Name, entry.Item.ValueType == typeof(bool) ? "true" : $"{entry.Index + 1}"));
        string[] flags = [.. JobOption.Flags.Except([JobOption.Get("workload")]).SelectMany(option => option.ToArguments(spec))];

        Assert.All(OptionSamples.Settable, option => Assert.NotNull(option.ValueIn(spec)));
        Assert.Equal(spec.ToJson(), JobSpec.Parse(spec.ToJson()).ToJson());
        Assert.Equal(spec.Without(JobOption.All.Except(JobOption.Flags)).ToJson(), Read([spec.Workload!, .. flags]).ToJson());
    }

    [Theory]
    [InlineData("job.json", "{\n // comment\n\t\"workload\": \"hospitals\", \"learning_rate\": 1e-3, \"resume\": true, \"zero\": null,\n}")]
    [InlineData("job.yaml", "---\r\nworkload: hospitals # comment\r\nlearning-rate: .001\r\nresume: yes\r\nzero:\r\n")]
    [InlineData("job.yml", "{workload: hospitals, learning_rate: '0.001', resume: True}")]
    public void Json_and_yaml_give_the_same_job_in_every_encoding(string name, string text)
    {
        foreach (Encoding encoding in (Encoding[])[new UTF8Encoding(false), Encoding.UTF8, Encoding.Unicode])
        {
            File.WriteAllText(Path.Combine(folder, name), text, encoding);
            Assert.Equal(
                new JobSpec { Workload = "hospitals", LearningRate = 0.001, Resume = true }, JobSpec.Load(Path.Combine(folder, name)));
        }
    }

    [Fact]
    public void Flags_override_the_file()
    {
        string file = Write("job.yaml", "workload: hospitals\nepochs: 3\nseed: 4\nresume: true\nbatch_size: 12");
        Assert.Equal(
            new JobSpec { Workload = "digits", Epochs = 1, Seed = 4, BatchSize = 12 },
            Read("digits", "--config", file, "--epochs", "1", "--resume", "false"));
    }

    [Theory]
    [InlineData("a.yaml", "epochs: 1\nlearning_rat: 0.1", "line 2: unknown key 'learning_rat'…'learning_rate'?")]
    [InlineData("a.json", "{\n\n\"lr\": 0.1}", "line 3: unknown key 'lr'…'learning_rate'?")]
    [InlineData("a.json", "{\"workloads\": \"code.dll\"}", "line 1: unknown key 'workloads'…")]
    [InlineData("a.json", "{\"epochs\":\n1.5}", "line 2: 'epochs' is '1.5': expected a whole number")]
    [InlineData("a.yaml", "learning_rate: 0,1", "line 1: 'learning_rate' is '0,1'…")]
    [InlineData("a.yaml", "learning_rate: .nan", "line 1: 'learning_rate'…")]
    [InlineData("a.yaml", "strategy: [ddp]", "line 1: 'strategy' is a list…")]
    [InlineData("a.json", "{\"run_dir\": true}", "line 1: 'run_dir' is 'true'…")]
    [InlineData("a.yaml", "max_steps: 1\n\nmax-steps: 2", "line 3: 'max-steps' is already set in line 1…")]
    [InlineData("a.yaml", "a: &a [x, x]\nb: &b [*a, *a]", "line 2: YAML aliases…")]
    [InlineData("a.yaml", "epochs: !!python/object 1", "line 1: YAML tags…")]
    [InlineData("a.yaml", "epochs: 1\n---\nepochs: 2", "line 2: a second YAML document…")]
    [InlineData("a.yaml", "epochs: 1\n  seed: 2", "line 2: invalid YAML…")]
    [InlineData("a.json", "{\"epochs\": 1\n\"seed\": 2}", "line 2: invalid JSON…")]
    [InlineData("a.json", "{\"epochs\": 1", "line 1: invalid JSON…")]
    [InlineData("a.json", "", "line 1: expected options…")]
    [InlineData("a.json", "{\"future\": 1, \"version\": 2}", "version 2…upgrade Skein")]
    public Task A_mistake_is_named_with_its_file_and_line(string name, string text, string message) =>
        InProcess.RefusesAsync($"{Path.Combine(folder, name)}…{message}", "train", "--config", Write(name, text));

    [Theory]
    [InlineData("a.json", "{\"epochs\": ", 100_000, "…nested…")]
    [InlineData("a.yaml", "epochs: ", 100_000, "…nested…")]
    [InlineData("a.yaml", "epochs: ", 2_000_000, "…1048576…")]
    public Task Deep_and_huge_files_are_refused(string name, string start, int brackets, string message) =>
        InProcess.RefusesAsync(message, "train", "--config", Write(name, start + new string('[', brackets)));

    [Fact]
    public void A_tuner_sets_options_by_name_without_changing_the_original()
    {
        var original = new JobSpec { Epochs = 2 };
        Assert.Equal(
            new JobSpec { LearningRate = 0.25, BatchSize = 32 },
            original.With("learning-rate", 0.25).With("--batch-size", 32.0).With("epochs", null));
        Assert.Equal(new JobSpec { Epochs = 2 }, original);
        Assert.Throws<UsageException>(() => original.With("batch-size", 32.5));
    }

    [Fact]
    public void The_recorded_job_has_absolute_paths_and_no_location_or_collector() => Assert.Equal(
        new JobSpec { Text = Path.GetFullPath("a.txt") },
        new JobSpec { Text = "a.txt", RunDirectory = "r", Resume = true, CheckpointDirectory = "c", Otlp = "http://h/?key=1" }
            .ToRepeatable());

    [Fact]
    public void Help_names_every_strategy() => Assert.All(
        StrategyTable.All, static kind => Assert.Contains(kind.Name, JobOption.Get("strategy").Description, StringComparison.Ordinal));

    private static JobSpec Read(params string[] arguments) => TrainSyntax.Read(InProcess.Root.Parse(["train", .. arguments]));

    private string Write(string name, string text)
    {
        File.WriteAllText(Path.Combine(folder, name), text);
        return Path.Combine(folder, name);
    }
}
