using Skein.Cli.Train;
using Skein.Jobs.Specification;

namespace Skein.Cli.Tests;

public sealed class BalanceUsageTests
{
    [Theory]
    [InlineData("--balance does not work with --strategy gossip: use …ddp, auto, sharded, local-sgd…", "--strategy", "gossip")]
    [InlineData("--balance does not work with --strategy pipeline…", "--strategy", "pipeline")]
    [InlineData("--balance does not work with --backup-workers…", "--backup-workers", "1")]
    public Task What_cannot_be_balanced_is_refused(string message, params string[] options) =>
        InProcess.RefusesAsync(message, ["train", "digits", "--workers", "2", "--balance", .. options]);

    [Fact]
    public void Local_data_is_refused()
    {
        var spec = new JobSpec { Workload = "./rows.csv", Target = "y", Workers = 2, LocalData = true, Balance = true };

        Assert.StartsWith("Balance does not work with LocalData", Assert.Throws<UsageException>(spec.Validate).Message);
    }

    [Fact]
    public void Shares_by_timing_are_refused_in_a_deterministic_job()
    {
        var spec = new JobSpec { Workload = "digits", Workers = 2, Deterministic = true, Balance = true };

        Assert.StartsWith("Balance does not work with Deterministic", Assert.Throws<UsageException>(spec.Validate).Message);
    }

    [Fact]
    public void False_differs_from_the_default_in_flags_and_files_and_suits_every_job()
    {
        JobSpec off = TrainSyntax.Read(InProcess.Root.Parse(["train", "digits", "--balance", "false"]));

        Assert.Equal(new JobSpec { Workload = "digits", Balance = false }, off);
        Assert.NotEqual(new JobSpec { Workload = "digits" }, off);
        Assert.Equal(off, JobSpec.Parse(off.ToJson()));
        Assert.Equal(["--balance", "false"], JobOption.Get("balance").ToArguments(off));
        (off with { Strategy = "gossip", Workers = 2 }).Validate();
        (off with { Workload = "./rows.csv", Target = "y", Model = "trees" }).Validate();
    }
}
