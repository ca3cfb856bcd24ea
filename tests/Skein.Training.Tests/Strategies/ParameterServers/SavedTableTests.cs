using Skein.ParameterServer;
using Skein.ParameterServer.Optimizers;
using Skein.TestKit;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Training.Models;
using Skein.Training.Strategies.ParameterServers;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Tables on parameter servers are part of the model's full state.</summary>
[Trait("Tier", "Full")]
public sealed class SavedTableTests
{
    private static Strategies.Training Remote => Of(static spec => new RemoteEmbedding(spec));

    [Fact]
    public async Task The_full_state_has_the_trained_rows_under_the_name_of_a_local_table()
    {
        Strategies.Outcome expected = await Of(LocalEmbedding.Create).Run(new SingleProcess());
        await using TestServers servers = await StartAsync();
        Strategies.Outcome actual = await Remote.Run(await ParameterServerStrategy.JoinAsync(servers.Options(0)));
        Strategies.AssertSame(expected, [actual]);
    }

    [Fact]
    public async Task The_tables_of_a_training_state_can_be_named()
    {
        await using TestServers servers = await StartAsync();
        using var strategy = await ParameterServerStrategy.JoinAsync(servers.Options(0));
        using InMemoryDataset data = Remote.Data();
        using nn.Module<Tensor, Tensor> model = Remote.Model();
        var trainer = new Trainer(model, Remote.Optimizer, Models.CrossEntropy) { Strategy = strategy };
        await trainer.FitAsync(data);
        using optim.Optimizer optimizer = trainer.Optimizer!;
        Assert.Equal(["scores"], ServerState.TablesIn(new TrainingState([trainer.State()])));
    }

    [Fact]
    public async Task A_table_that_is_too_large_for_the_full_state_is_named()
    {
        await using TestServers servers = await StartAsync();
        using var strategy = await ParameterServerStrategy.JoinAsync(servers.Options(0));
        var logger = new RecordingLogger();
        strategy.LoopCheck.Logger = logger;
        using var model = nn.Sequential(("users", new RemoteEmbedding(new("users", 1 << 28, 2, 0))), ("head", nn.Linear(2, 1)));
        strategy.Attach(model);
        Assert.Equal(["head.weight", "head.bias"], strategy.FullState(model).Select(static entry => entry.Name));
        MessageAssert.Names("'users.weight'…ModelFolder.Write", Assert.Single(logger.Warnings));
    }

    [Fact]
    public void Loading_a_file_into_a_remote_table_names_the_remedy()
    {
        string file = Path.GetTempFileName();
        using var cleanup = new Core.OnDispose(() => File.Delete(file));
        using nn.Module<Tensor, Tensor> local = Of(LocalEmbedding.Create).Model(), remote = Remote.Model();
        SafeTensors.Write(file, local.state_dict().Select(static entry => (entry.Key, entry.Value)));
        var error = Assert.Throws<InvalidDataException>(() => SafeTensors.Load(file, remote));
        MessageAssert.Names("0.weight…parameter servers…LocalEmbedding…checkpoint", error.Message);
    }

    private static Task<TestServers> StartAsync() => TestServers.StartAsync(
        new JobSettings { Servers = 2, Workers = 1, Consistency = "bsp", Optimizer = ServerOptimizerOptions.Parse("sgd") });

    private static Strategies.Training Of(Func<EmbeddingSpec, nn.Module<Tensor, Tensor>> table) => new()
    {
        Model = () => nn.Sequential(table(new("scores", 20, 5, 0))),
        Data = static () => new InMemoryDataset(arange(32) % 15, arange(32) % 5),
        Optimizer = static parameters => optim.SGD(parameters, 0.5),
    };
}
