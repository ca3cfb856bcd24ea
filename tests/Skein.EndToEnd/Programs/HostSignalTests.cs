namespace Skein.EndToEnd;

/// <summary>A job that handles the signals for its host stops itself, and never the host.</summary>
[Trait("Platform", "Linux")]
public sealed class HostSignalTests : IDisposable
{
    // The third step sends the signal, and then outlasts the grace period ten times over.
    private const string Source =
        """
        using System;
        using System.Diagnostics;
        using System.Linq;
        using System.Threading;
        using Skein.Jobs;

        var rows = Enumerable.Range(0, 200).Select(row => new { Amount = row * 7919 % 1009, Cost = row * 7919 % 1009 / 2.0 });
        var job = new JobSpec { Target = "Cost", Model = "trees", Trees = 8, Grace = 0.2, RunDirectory = "run" };
        try
        {
            await new JobRunner { HandleSignals = true, Progress = new SlowStop() }.TrainAsync(rows, job);
        }
        catch (OperationCanceledException)
        {
            using TableModel model = await new JobRunner().TrainAsync(rows, job);
            Console.WriteLine($"resumed from step {model.Summary.ResumedFromStep}");
        }

        class SlowStop : IProgress<JobProgress>
        {
            public void Report(JobProgress value)
            {
                if (value.Step != 3) return;
                Process.Start("sh", ["-c", $"kill -TERM {Environment.ProcessId}"]).WaitForExit();
                Thread.Sleep(2000);
            }
        }
        """;

    private readonly string folder = Directory.CreateTempSubdirectory("skein-signals-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public async Task The_host_outlives_the_grace_period_and_resumes_its_job()
    {
        var program = new UserProgram("Host", Source);
        program.Install(folder);

        await using var host = SkeinProcess.StartIn(folder, "dotnet", [], program.ListArguments(folder));

        Assert.Equal(0, await host.ExitAsync());
        Assert.Equal(["resumed from step 3"], host.Output);
    }
}
