using Skein.Hosting.Observability;
using Skein.Jobs.Replay;
using Skein.Training.Checkpointing;

namespace Skein.Cli.Tests.Faults;

/// <summary>The commands that take a run through a loss spike, or beyond its end.</summary>
[Trait("Tier", "Full")]
public sealed class RollbackTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-rollback-").FullName;

    private string Run => Path.Combine(folder, "run");

    private string JobFile => Path.Combine(Run, "job.json");

    private TrainSummary Summary => TrainSummary.Read(Run)!;

    private string[] Train => ["train", "digits", "--run-dir", Run, "--checkpoint-every", "4", "--max-steps", "12"];

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public async Task Rollbacks_add_up_their_skipped_steps_and_the_job_file_repeats_them()
    {
        await InProcess.SucceedsAsync(Train);
        string whole = Summary.ParameterChecksum;

        await InProcess.SucceedsAsync(RollBack(4, "6:7"));
        await InProcess.SucceedsAsync(RollBack(4, "10:10"));

        Assert.Equal("6:7,10:10", JobSpec.Load(JobFile).SkipSteps);
        string repeated = Path.Combine(folder, "repeated");
        await InProcess.SucceedsAsync("train", "--config", JobFile, "--run-dir", repeated);
        Assert.Equal(TrainSummary.Read(repeated)!.ParameterChecksum, Summary.ParameterChecksum);
        Assert.NotEqual(whole, Summary.ParameterChecksum);
        await InProcess.SucceedsAsync(RollBack(4, "none"));
        Assert.Equal(whole, Summary.ParameterChecksum);
    }

    [Fact]
    public async Task A_restart_repeats_no_rollback_but_another_rate_is_a_new_one()
    {
        await InProcess.SucceedsAsync(Train);
        List<long?> resumed = [];

        foreach (string rate in (string[])["0.04", "0.04", "0.03"])
        {
            await InProcess.SucceedsAsync([.. RollBack(4, "6:7"), "--learning-rate", rate, "--resume"]);
            resumed.Add(Summary.ResumedFromStep);
        }

        Assert.Equal([4, 12, 4], resumed);
    }

    [Fact]
    public async Task Skipped_steps_outlive_a_job_that_dies_before_its_first_checkpoint()
    {
        await InProcess.SucceedsAsync(Train);
        await InProcess.SucceedsAsync(RollBack(8, "10:11"));
        string expected = Summary.ParameterChecksum;
        Directory.Delete(Locate(12), recursive: true);

        await InProcess.SucceedsAsync([.. Train, "--resume"]);

        Assert.Equal((8, expected), (Summary.ResumedFromStep, Summary.ParameterChecksum));
    }

    [Fact]
    public async Task Steps_that_are_already_trained_and_a_damaged_record_are_refused()
    {
        await InProcess.SucceedsAsync(Train);

        await InProcess.RefusesAsync("--skip-steps is 8:9, but …step-00000008…", RollBack(8, "8:9"));
        await File.WriteAllTextAsync(Path.Combine(Run, "checkpoints", RollbackLog.FileName), "[{}]");
        await InProcess.RefusesAsync("…rollbacks.json is damaged…", [.. RollBack(8, "9:9"), "--resume"]);

        Assert.Equal(12, Checkpoint.Open(new FolderStorage(Path.Combine(Run, "checkpoints"))).Index.Step);
    }

    [Theory]
    [InlineData("7")]
    [InlineData("0:3")]
    [InlineData("5:4")]
    [InlineData("1:2,")]
    [InlineData("1:99999999999999999999")]
    public Task An_invalid_range_is_refused(string range) =>
        InProcess.RefusesAsync($"--skip-steps is '{range}'…", "train", "digits", "--skip-steps", range);

    [Fact]
    public async Task A_short_run_saves_nothing_and_its_extension_is_refused()
    {
        string[] train = ["train", "digits", "--run-dir", Run, "--max-steps"];
        await InProcess.SucceedsAsync([.. train, "3"]);
        Assert.False(Directory.Exists(Path.Combine(Run, "checkpoints")));

        await InProcess.RefusesAsync($"{Run} has finished…--max-steps…", [.. train, "6", "--resume"]);

        Assert.Equal(3, Summary.Steps);
        await InProcess.SucceedsAsync([.. train, "3", "--resume"]);
    }

    [Fact]
    public async Task A_short_finished_run_starts_over_when_it_is_resumed_with_another_option()
    {
        string[] train = ["train", "digits", "--run-dir", Run, "--max-steps", "3"];
        await InProcess.SucceedsAsync(train);
        string checksum = Summary.ParameterChecksum;

        await InProcess.SucceedsAsync([.. train, "--learning-rate", "0.5", "--resume"]);

        Assert.NotEqual(checksum, Summary.ParameterChecksum);
        await InProcess.SucceedsAsync("train", "--config", JobFile, "--run-dir", Run, "--resume");
    }

    [Theory]
    [InlineData("--seed", "1")]
    [InlineData("--sparsity", "0.5")]
    public async Task The_command_that_diagnose_prints_rolls_the_run_back(string option, string value)
    {
        await InProcess.SucceedsAsync([.. Train, option, value]);
        await File.AppendAllLinesAsync(Path.Combine(Run, "metrics.jsonl"), ["""{"step":11,"loss":null,"own_loss_is_finite":false}"""]);
        string remedy = Assert.Single(Diagnosis.Of(Run), static found => found.Cause == "non-finite-loss").Remedy;

        await InProcess.SucceedsAsync([.. remedy.Split(": skein ")[1].Split(' ').Select(static word => word.Trim('"'))]);

        Assert.Equal(8, Summary.ResumedFromStep);
    }

    [Fact]
    public async Task A_replay_is_refused_while_the_model_has_steps_of_two_rates()
    {
        await InProcess.SucceedsAsync(Train);
        await InProcess.SucceedsAsync([.. Train, "--resume-from", Locate(4), "--learning-rate", "0.04"]);
        // This resume changes nothing itself.
        await InProcess.SucceedsAsync(RollBack(8, "10:10"));

        await InProcess.RefusesAsync("a resume or rollback changed --learning-rate…", "replay", Run);

        await InProcess.SucceedsAsync([.. Train, "--resume-from", Locate(4)]);
        Assert.Null(Record.Exception(() => new JobReplay(Run)));
    }

    private string Locate(long step) => Path.Combine(Run, "checkpoints", CheckpointFolder.NameOf(step));

    private string[] RollBack(long step, string skipped) =>
        ["train", "--config", JobFile, "--run-dir", Run, "--resume-from", Locate(step), "--skip-steps", skipped];
}
