using System.Text.Json;
using Skein.Cli.Federated;
using Skein.Hosting.Launching;
using Skein.Jobs.Resolving;
using Skein.Workloads;

namespace Skein.Cli.Tests;

/// <summary><c>--weight-decay</c> and <c>--max-gradient-norm</c> give the weights of a plain TorchSharp loop.</summary>
public sealed class RegularizationTests : IDisposable
{
    private const string Settings = "--weight-decay 0.5 --max-gradient-norm 2 --learning-rate 0.1";

    private static readonly Workload Problem = LinearProblem.Named("regularized");

    private readonly JobFederation federation = new();

    public RegularizationTests() => Workload.Register(Problem);

    public void Dispose() => federation.Dispose();

    [Theory]
    [InlineData("sgd")]
    [InlineData("momentum")]
    [InlineData("adam")]
    [InlineData("adamw")]
    [Trait("Tier", "Full")]
    public async Task Training_and_a_simulation_apply_them(string optimizer)
    {
        foreach (string command in (string[])["train", $"federated simulate --clients 1 --rounds 1 --local-epochs {LinearProblem.Steps}"])
        {
            string run = federation.PathOf(command[..5]);
            string[] words = $"{command} regularized {Settings} --optimizer {optimizer}".Split(' ');
            Assert.Equal(0, (await InProcess.RunAsync([.. words, "--run-dir", run])).ExitCode);
            LinearProblem.AssertTrained(run, Problem, optimizer, decay: 0.5, norm: 2);
        }
    }

    [Fact]
    [Trait("Tier", "Full")]
    public async Task A_server_sends_them_to_its_clients()
    {
        JobSpec spec = FederatedSyntax.Read(InProcess.Root.Parse(
            $"federated server --workload regularized {Settings} --rounds 1 --local-epochs {LinearProblem.Steps}"));
        Task<FederatedResult> server = await federation.StartAsync(FederatedJob.Of<CoordinatorJob>(spec) with { MinimumClients = 1 });
        DeviceJob device = federation.Device("a", "");

        await (device with { Data = null, Options = device.Options with { Client = 0 } }).RunAsync().WaitAsync(JobFederation.Timeout);

        LinearProblem.AssertTrained((await server).Summary.RunDirectory, Problem, "sgd", decay: 0.5, norm: 2);
    }

    [Fact]
    public async Task A_given_weight_decay_applies_to_a_table_with_any_optimizer()
    {
        string table = federation.PathOf("rows.csv"), run = federation.PathOf("run");
        await File.WriteAllLinesAsync(table, Enumerable.Range(0, 60).Select(static row => $"{row % 7},{row % 2}").Prepend("x,y"));
        await InProcess.RunAsync(
            "train", table, "--target", "y", "--optimizer", "sgd", "--weight-decay", "0.25", "--max-steps", "1", "--run-dir", run);
        JsonElement configuration = JsonElement.Parse(await File.ReadAllTextAsync(Path.Combine(run, "config.json")));
        Assert.Equal(0.25, configuration.GetProperty("weight_decay").GetDouble());
    }

    [Theory]
    [InlineData(null, null, "adamw", 0.002)]
    [InlineData(null, 0.5, "adamw,weight-decay=0.5", 0.002)]
    [InlineData("adam,beta1=0.8", null, "adam,beta1=0.8", 0.002)]
    [InlineData("sgd", 0.5, "sgd,weight-decay=0.5", 0.01)]
    public void Parameter_servers_take_the_recipe_of_a_workload(string? optimizer, double? decay, string expected, double rate)
    {
        string name = $"recipe-{Guid.NewGuid():N}";
        Workload.Register(Problem with { Name = name, Defaults = new(1, 8, "adamw", 0.002) { MaxGradientNorm = 2 } });
        PreparedJob job = Planned.Resolve(
            new JobSpec { Workload = name, Strategy = "parameter-server", ServerOptimizer = optimizer, WeightDecay = decay });
        var launch = new LaunchOptions { Program = "skein", ProcessesPerNode = 1 };
        Assert.Equal(expected, job.Strategy.Launch(["skein"], launch).Servers!.Settings.Optimizer.ToString());
        Assert.Equal(rate, job.Plan.LearningRate);
        Assert.Equal(2, job.Plan.MaxGradientNorm);
    }

    [Theory]
    [InlineData("--weight-decay is -1: it must be at least 0", "--weight-decay -1")]
    [InlineData("--max-gradient-norm is 0: it must be greater than 0", "--strategy federated --max-gradient-norm 0")]
    public Task Invalid_uses_are_refused_by_name(string message, string options) =>
        InProcess.RefusesAsync(message, ["train", .. options.Split(' ')]);
}
