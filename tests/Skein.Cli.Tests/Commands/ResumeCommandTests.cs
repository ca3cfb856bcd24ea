using System.Text.Json;
using Skein.Core.Files;
using Skein.Jobs.Status;

namespace Skein.Cli.Tests;

public sealed class ResumeCommandTests
{
    [Theory]
    [InlineData("train digits", 0, "train digits --run-dir runs/a --resume")]
    [InlineData("train digits --resume --run-dir b", 0, "train digits --resume --run-dir b")]
    [InlineData("train --target y -- -data.csv", 0, "train --target y --run-dir runs/a --resume -- -data.csv")]
    [InlineData("launch -n 2 --run-dir b -- skein train digits", 0, "launch -n 2 --run-dir b -- skein train digits --resume")]
    [InlineData("launch -n 2 -- skein train digits --run-dir=b", 0, "launch -n 2 -- skein train digits --run-dir=b --resume")]
    [InlineData("launch -n 2 --run-dir b -- own --resume", 2, "launch -n 2 --run-dir b --resume -- own --resume")]
    [InlineData("launch -n 2 --run-dir b own data", 2, "launch -n 2 --run-dir b --resume own data")]
    public void The_command_gets_the_options_that_it_lacks(string typed, int programWords, string expected)
    {
        TextWriter before = Console.Error;
        using var errors = new StringWriter();
        Console.SetError(errors);
        try
        {
            ResumeCommand.Print(InProcess.Root.Parse(typed.Split(' ')), "runs/a", programWords);
        }
        finally
        {
            Console.SetError(before);
        }

        Assert.Equal($"Continue with: skein {expected}", errors.ToString().TrimEnd());
    }

    [Theory]
    [InlineData("kill -9 $$", true)]
    [InlineData("exit 2", false)]
    [Trait("Platform", "Unix")]
    public async Task A_job_whose_worker_was_killed_names_the_run_to_continue(string ending, bool isResumable)
    {
        using var run = new TemporaryDirectory("skein-killed-");
        var report = new WorkerReport(0, new(run.FullPath, "job")) { OwnsRun = true };
        string line = JsonSerializer.Serialize(report, StatusJson.Default.WorkerReport);
        string? named = null;
        var runner = new JobRunner
        {
            WorkerCommand = ["sh", "-c", $"printf '%s\\n' \"$0\" >> \"${WorkerReport.Variable}\"; {ending}", line],
            Stopped = directory => named = directory,
        };
        var job = new JobSpec { Workload = "digits", Workers = 2, RunDirectory = run.FullPath };

        await runner.RunAsync(job, TestContext.Current.CancellationToken);

        Assert.Equal(isResumable ? run.FullPath : null, named);
    }
}
