using Skein.Cli.Launch;
using Skein.Core.Platform.Linux;
using Skein.Hosting.Launching;
using Skein.Jobs.Planning;
using Skein.Jobs.Specification;

namespace Skein.Cli.Tests;

/// <summary><c>--workers auto</c> stays a wish in a specification, and becomes a number on the host that runs the job.</summary>
public sealed class AutoWorkerTests
{
    [Fact]
    public void The_flag_the_key_and_the_property_are_one_value_which_a_number_replaces()
    {
        var auto = new JobSpec { AutoWorkers = true };

        Assert.Equal(auto, JobFlags.Read(InProcess.Root.Parse(["train", "--workers", "auto"]), new JobSpec { Workers = 3 }));
        Assert.Equal(auto, JobSpec.Parse("""{"workers": "auto"}"""));
        Assert.Equal(auto, JobSpec.Parse(auto.ToJson()));
        Assert.Equal(["--workers", "auto"], JobOption.Get("workers").ToArguments(auto));
        Assert.Equal(new JobSpec { Workers = 2 }, JobFlags.Read(InProcess.Root.Parse(["train", "--workers", "2"]), auto));
    }

    [Fact]
    public void A_plan_has_the_workers_of_this_host()
    {
        int expected = WorkerPlacement.OnNodes(NumaNodes.ListCores(), Environment.ProcessorCount).Workers;

        Assert.Equal(expected, new JobPlanner(new JobSpec { Workload = "digits", AutoWorkers = true }).Spec.Workers);
    }

    [Fact]
    public void A_launch_starts_the_ranks_of_its_placement()
    {
        LaunchOptions options = LaunchCommand.ReadOptions(InProcess.Root.Parse(["launch", "-n", "auto", "--", "true"]));

        Assert.Equal(options.Placement!.Workers, options.ProcessesPerNode);
    }

    [Theory]
    [InlineData("--workers auto cannot count…--functions…", "train digits --workers auto --functions local")]
    [InlineData("-n is 'auto'…on this host", "submit slurm --nodes 2 --dry-run -- skein launch -n auto -- true")]
    public Task Workers_that_run_elsewhere_need_a_number(string message, string command) =>
        InProcess.RefusesAsync(message, command.Split(' '));
}
