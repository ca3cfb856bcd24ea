using Skein.Training.Checkpointing;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>A loop that calls <c>Strategy.Step</c> updates a parameter as often as its optimizer lists it, like plain TorchSharp.</summary>
public sealed class RepeatedParameterTests : IDisposable
{
    private const int Steps = 4;

    private readonly string directory = Directory.CreateTempSubdirectory("skein-repeats-").FullName;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Theory]
    [InlineData("ddp", false)]
    [InlineData("overlap", true)]
    [Trait("Tier", "Full")]
    public async Task A_resumed_loop_matches_the_unported_program(string kind, bool hasTwoGroups)
    {
        using Sequential plain = CreateTiedModel();
        using Adam plainOptimizer = CreateOptimizer(plain, hasTwoGroups);
        for (int step = 0; step < Steps; step++)
        {
            using DisposeScope scope = NewDisposeScope();
            plainOptimizer.zero_grad();
            plain.call(arange(4)).square().mean().backward();
            plainOptimizer.step();
        }

        await RankThreads.Run(2, group => Train(Strategies.Create(kind, group), hasTwoGroups, Steps / 2));
        float[][] resumed = await RankThreads.Run(2, group => Train(Strategies.Create(kind, group), hasTwoGroups, Steps));
        Assert.All(resumed, values => Models.AssertClose([.. plain.parameters().First().data<float>()], values, 1e-4, 1e-6));
    }

    [Fact]
    public async Task Sharding_refuses_a_tied_weight_that_is_listed_twice()
    {
        await RankThreads.Run(2, group =>
        {
            var error = Assert.Throws<NotSupportedException>(() => Train(Strategies.Create("zero1", group), hasTwoGroups: false, Steps));
            Assert.Contains("p.name != \"second.weight\"", error.Message, StringComparison.Ordinal);
            return true;
        });
    }

    private static Sequential CreateTiedModel() => Models.Seeded(1, static () =>
    {
        Embedding first = nn.Embedding(4, 4);
        Linear second = nn.Linear(4, 4);
        second.weight = first.weight!;
        return nn.Sequential(("first", first), ("tanh", nn.Tanh()), ("second", second));
    });

    private static Adam CreateOptimizer(Sequential model, bool hasTwoGroups) => hasTwoGroups
        ? optim.Adam([new Adam.ParamGroup(model.parameters().Take(1), lr: 0.1), new(model.parameters().Skip(1), lr: 0.02)])
        : optim.Adam(model.parameters(), 0.1, weight_decay: 0.1);

    private float[] Train(Strategy created, bool hasTwoGroups, int steps)
    {
        using Strategy strategy = created;
        using Sequential model = CreateTiedModel();
        using Adam optimizer = CreateOptimizer(model, hasTwoGroups);
        strategy.Attach(model, optimizer);
        var options = new CheckpointOptions(directory) { Resume = true, IsSynchronous = true, Resumed = static _ => { } };
        using var checkpoints = new TrainingCheckpoints(options, strategy);
        for (long step = checkpoints.Load(model, optimizer)?.TotalSteps ?? 0; step < steps; step++)
        {
            using DisposeScope scope = NewDisposeScope();
            optimizer.zero_grad();
            model.call(strategy.PartOf(arange(4))).square().mean().backward();
            strategy.Step(optimizer);
        }

        checkpoints.Save(model, optimizer, new TrainingPosition { TotalSteps = steps });
        checkpoints.Complete();
        strategy.Complete();
        float[][] values = [.. strategy.FullParameters(model).Select(static entry => entry.Value.detach().data<float>().ToArray())];
        return values[0];
    }
}
