using Skein.Data;
using Skein.Data.Preprocessing;
using Skein.Data.Preprocessing.Encoders;
using Skein.Data.Schemas;
using Skein.Federated.Devices;
using Skein.Federated.Devices.Client;
using Skein.Federated.Devices.Protocol;
using Skein.Jobs.Federated.Data;
using Skein.Jobs.Federated.Tasks;
using Skein.TestKit;
using Skein.Workloads;

namespace Skein.Cli.Tests;

/// <summary>Devices that join once the preprocessing is agreed, or are late for the final model.</summary>
[Trait("Tier", "Full")]
public sealed class FederatedLateDeviceTests : IDisposable
{
    private static readonly DataSchema Schema = new() { Target = new("y", ColumnType.Number), Columns = [new("x", ColumnType.Number)] };

    private readonly JobFederation federation = new();

    public void Dispose() => federation.Dispose();

    [Fact]
    public async Task The_results_are_stored_while_a_device_still_lacks_the_final_model()
    {
        Task<FederatedResult> server = await federation.StartAsync(new() { Schema = Schema, Rounds = 1, MinimumClients = 1 });
        string[] rows = ["x,y", .. Enumerable.Range(0, 200).Select(static row => $"{row},{row % 7}")];
        string file = TaskSamples.Lines(federation.PathOf(""), "rows.csv", rows);
        DeviceJob late = federation.Device("late", file);
        var task = SchemaFederation.Of(new SimulationJob { Schema = Schema });
        using DeviceData data = await DeviceData.LoadAsync(late, task, new(file, null), default);
        using var model = data.Model;
        using var connection = new CoordinatorConnection(late.Options, DeviceState.Peek(late.Options.StateDirectory));
        await connection.JoinAsync(ModuleSignature.Of(model), hasOwnData: true, default, OptimizerSupport.Named);

        await federation.Device("prompt", file).RunAsync().WaitAsync(JobFederation.Timeout);
        await Poll.UntilAsync(() => server.IsCompleted || File.Exists(federation.PathOf("run/summary.json")));

        Assert.False(server.IsCompleted);
        Assert.Equal(JobFederation.ChecksumOf(federation.PathOf("prompt-run")), JobFederation.ChecksumOf(federation.PathOf("run")));
        await connection.LeaveAsync(new Evaluation { Loss = 42, Samples = 10 }, default);
        Assert.Contains(42, (await server).Summary.ClientLosses!);
    }

    [Theory]
    [InlineData("x", false)]
    [InlineData("y", false, Traits = ["Duration", "Long"])]
    [InlineData("x", true, Traits = ["Duration", "Long"])]
    [InlineData("y", true)]
    [InlineData(null, true)]
    public async Task A_resumed_federation_keeps_its_logarithmic_or_linear_scales(string? skewed, bool logScales)
    {
        if (!logScales)
        {
            // The mark with which releases up to 0.6.0 began a run.
            string state = Directory.CreateDirectory(federation.PathOf("state")).FullName;
            File.WriteAllText(Path.Combine(state, "plain-scales"), "1");
        }

        var coordinator = new CoordinatorJob { Schema = Schema, Rounds = 1, MinimumClients = 1 };
        Task<FederatedResult> server = await federation.StartAsync(coordinator);
        string file = TaskSamples.Lines(
            federation.PathOf(""), "rows.csv", ["x,y", .. Enumerable.Range(0, 200).Select(row => $"{Cell("x", row)},{Cell("y", row)}")]);
        await Task.WhenAll(federation.Device("site", file).RunAsync(), server).WaitAsync(JobFederation.Timeout);

        coordinator = coordinator with { RoundTime = TimeSpan.FromMilliseconds(1) };
        FederatedResult resumed = await await federation.StartAsync(coordinator);
        var agreed = TablePreprocessor.FromJson(ModelFolder.Describe(resumed.Summary.RunDirectory).Preprocessing!);
        Assert.Equal(logScales && skewed == "x", agreed.Columns[0] is NumberEncoder { LogScale: not null });
        Assert.Equal(logScales && skewed == "y", agreed.Target.IsSkewed);

        long Cell(string column, int row) => column == skewed ? (long)(100 * Math.Exp(row / 20.0)) : row * 37 % 101;
    }
}
