namespace Skein.Cli.Tests;

/// <summary>Ways to gossip that do not fit are one line that says so.</summary>
public sealed class GossipUsageTests
{
    [Theory]
    [InlineData(
        "unknown topology 'star': … ring, grid, exponential, random:DEGREE or complete…",
        "--topology", "star")]
    [InlineData("… random:3, … 5 peers … 3 neighbours … 15 …", "--topology", "random:3")]
    [InlineData("the consensus step is 2: … 0 … 1", "--consensus-step", "2")]
    [InlineData(
        "unknown partition 'even': … iid, dirichlet:ALPHA…quantity:ALPHA…shards:K…", "--partition", "even")]
    [InlineData(
        "… powersgd:2…none, fp16…topk:RATIO…signsgd",
        "--compression", "powersgd:2")]
    public Task What_does_not_fit_an_average(string message, params string[] options) =>
        InProcess.RefusesAsync(message, ["train", "digits", "--strategy", "gossip", "--workers", "5", "--batch-size", "50", .. options]);

    [Theory]
    [InlineData("unknown … 'shout'… average… push", "--strategy", "gossip", "--gossip", "shout")]
    [InlineData(
        "--compression is fp16, … --gossip push … --gossip average",
        "--strategy", "gossip", "--gossip", "push", "--compression", "fp16")]
    [InlineData(
        "--consensus-step needs --compression, … --gossip push …",
        "--strategy", "gossip", "--gossip", "push", "--consensus-step", "0.5")]
    [InlineData("--transport is shm… --gossip push … tcp", "--strategy", "gossip", "--gossip", "push", "--transport", "shm")]
    [InlineData("--gossip needs --strategy gossip", "--strategy", "ddp", "--gossip", "push")]
    [InlineData(
        "--restarts is 2, … --strategy gossip --gossip push…",
        "--strategy", "gossip", "--restarts", "2")]
    [InlineData("--restarts is -1: … 0", "--strategy", "gossip", "--gossip", "push", "--restarts", "-1")]
    public Task What_does_not_fit_a_push(string message, params string[] options) =>
        InProcess.RefusesAsync(message, ["train", "digits", "--workers", "4", "--batch-size", "48", .. options]);
}
