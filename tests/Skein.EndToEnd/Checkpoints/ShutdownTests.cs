using Skein.TestKit;
using Skein.Training.Checkpointing;

namespace Skein.EndToEnd;

/// <summary>Jobs that get several signals, as when their machine shuts down.</summary>
[Trait("Part", "faults")]
[Trait("Platform", "Unix")]
[Trait("Workers", "Cold")]
public sealed class ShutdownTests(TrainingRuns runs) : IDisposable
{
    private const int HangUp = 1;

    private readonly string run = Directory.CreateTempSubdirectory("skein-shutdown-").FullName;

    public void Dispose() => Directory.Delete(run, recursive: true);

    [Theory]
    [InlineData("--model mlp --epochs 1000000 --sparsity 0.1")]
    [InlineData(
        "--model trees --trees 1000000 --tree-option early_stopping_round=0 --tree-option learning_rate=1e-5 --elastic 1:1",
        Traits = ["Duration", "Long"])]
    [Trait("Platform", "Linux")]
    public async Task A_shutdown_saves_a_checkpoint_that_the_finished_run_removes(string options)
    {
        string[] train = [Repository.PathOf("data/penguins.csv"), "--target", "species", "--run-dir", run, .. options.Split(' ')];
        await using SkeinProcess job = Start(["train", .. train]);
        await TrainingResult.FirstStepAsync(run);
        int[] processes = [job.Id, .. job.Descendants];

        foreach (int signal in (int[])[HangUp, SkeinProcess.Terminate, SkeinProcess.Terminate, HangUp])
        {
            foreach (int process in processes) SkeinProcess.TrySignal(process, signal);
        }

        Assert.True(await job.ExitAsync() == 75, string.Join('\n', job.Errors));
        await runs.AgainAsync([.. train, "--resume", "--max-steps", $"{TrainingResult.LastSavedStep(run) + 1}"]);
        Assert.Empty(Checkpoint.Steps(new FolderStorage(Path.Combine(run, "checkpoints"))));
    }

    [Theory]
    [InlineData("", "")]
    [InlineData("", "--workers 2", Traits = ["Duration", "Long"])]
    [InlineData("launch -n 2 --show rank-0 --", "", Traits = ["Duration", "Long"])]
    public async Task Ctrl_C_saves_and_prints_a_command_that_resumes_in_a_shell(string launcher, string options)
    {
        string skein = Path.Combine(run, "skein");
        await File.WriteAllTextAsync(skein, $"#!/bin/sh\nexec dotnet '{SkeinProcess.Program}' \"$@\"\n");
        File.Copy(Repository.PathOf("data/penguins.csv"), Path.Combine(run, "it's data.csv"));
        string train = $"./skein train \"it's data.csv\" --task anomaly --epochs 1000000 {options} --json";
        string command = launcher == "" ? train : $"./skein {launcher} {train}";
        await using SkeinProcess job = StartShell($"chmod +x skein; exec {command} --evaluate-every 1000000");
        await job.WaitForLinesAsync(1, static line => line.Contains("loss", StringComparison.Ordinal) && line.Contains("step "));

        job.Signal(SkeinProcess.Interrupt);

        Assert.Equal(130, await job.ExitAsync());
        long saved = TrainingResult.LastSavedStep(Directory.GetDirectories(Path.Combine(run, "runs")).Single());
        string advice = Assert.Single(job.Errors, static line => line.StartsWith("Continue with: ", StringComparison.Ordinal));
        await using SkeinProcess resumed = StartShell($"{advice["Continue with: ".Length..]} --max-steps {saved + 1}");
        Assert.Equal(saved, (await TrainingResult.OfAsync(resumed)).GetProperty("resumed_from_step").GetInt64());

        SkeinProcess StartShell(string line) => SkeinProcess.StartIn(run, "sh", [("SKEIN_INVOKED_AS", "./skein")], "-c", line);
    }

    [Fact]
    [Trait("Duration", "Long")]
    public async Task A_second_Ctrl_C_during_a_step_exits_with_130()
    {
        await using SkeinProcess job = Start("train", "digits", "--epochs", "1000000", "--run-dir", run);
        await TrainingResult.FirstStepAsync(run);

        // Signals that arrive together merge.
        Task<int> exit = job.ExitAsync(SkeinProcess.Prompt);
        while (await Task.WhenAny(exit, Task.Delay(5)) != exit) SkeinProcess.TrySignal(job.Id, SkeinProcess.Interrupt);

        Assert.Equal(130, await exit);
        Assert.Contains(job.Errors, static line => line.StartsWith("Continue with: ", StringComparison.Ordinal));
    }

    [Theory]
    [InlineData(false, 75)]
    [InlineData(true, 130)]
    public async Task Only_a_second_Ctrl_C_hurries_a_save(bool isRepeated, int expected)
    {
        string save = $"echo saving; until [ -e {run}/saved ]; do sleep 0.05; done; exit 75";
        await using SkeinProcess job =
            Start("launch", "-n", "1", "--grace", "600", "--", "sh", "-c", $"trap '{save}' TERM; echo ready; sleep 600 & wait");
        await job.WaitForLinesAsync(1, static line => line == "[0] ready");
        job.Signal(SkeinProcess.Terminate);
        await job.WaitForLinesAsync(1, static line => line == "[0] saving");

        foreach (int signal in (int[])[SkeinProcess.Interrupt, SkeinProcess.Terminate, HangUp]) job.Signal(signal);
        Task<int> exit = job.ExitAsync(SkeinProcess.Prompt);
        if (!isRepeated) await File.WriteAllTextAsync(Path.Combine(run, "saved"), "");
        // Signals that arrive together merge.
        while (isRepeated && await Task.WhenAny(exit, Task.Delay(100)) != exit) SkeinProcess.TrySignal(job.Id, SkeinProcess.Interrupt);

        Assert.Equal(expected, await exit);
    }

    // The tests may themselves run under nohup.
    private static SkeinProcess Start(params string[] arguments) =>
        SkeinProcess.StartProgram("env", [], ["--default-signal=HUP", .. SkeinProcess.Command, .. arguments]);
}
