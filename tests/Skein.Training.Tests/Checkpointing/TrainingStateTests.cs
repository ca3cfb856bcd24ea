using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Training.Optimizers;
using Skein.Training.State;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>Trainings that go on in another job, of as many ranks or of other ones, against those that were not disturbed.</summary>
[Trait("Tier", "Full")]
public sealed class TrainingStateTests : IDisposable
{
    private static readonly Half InHalfPrecision = new()
    {
        Model = static () => nn.Sequential(nn.Linear(20, 32), nn.Tanh(), nn.Linear(32, 16), nn.Tanh(), nn.Linear(16, 5)).to(bfloat16),
        Optimizer = static parameters => optim.SGD(parameters, 0.001, momentum: 0.9),
    };

    private readonly string directory = Directory.CreateTempSubdirectory("skein-state-").FullName;
    private int folders;

    public void Dispose() => Directory.Delete(directory, recursive: true);

    [Theory]
    [InlineData("ddp", 2)]
    [InlineData("overlap", 3)]
    [InlineData("zero1", 2)]
    [InlineData("zero2", 3)]
    [InlineData("zero3", 2)]
    [InlineData("pipeline", 2)]
    [InlineData("tensor", 2)]
    [InlineData("mesh tensor", 4)]
    [InlineData("mesh pipeline", 4)]
    [InlineData("averaging", 2)]
    [InlineData("diloco", 2)]
    [InlineData("local", 3)]
    [InlineData("gossip", 3)]
    [InlineData("choco", 3)]
    [InlineData("ddp fp16", 2)]
    [InlineData("ddp int8", 3)]
    [InlineData("ddp qsgd:4", 2)]
    [InlineData("ddp topk:0.05", 2)]
    [InlineData("ddp randomk:0.1", 2)]
    [InlineData("ddp powersgd:2", 2)]
    [InlineData("ddp signsgd", 2)]
    public async Task As_many_ranks_go_on_to_the_bit(string kind, int ranks) => await GoesOn(new Half(), kind, ranks);

    [Theory]
    [InlineData("ddp", 2)]
    [InlineData("zero1", 2)]
    [InlineData("zero3", 2)]
    [InlineData("pipeline", 2)]
    [InlineData("local", 2)]
    [InlineData("gossip", 3)]
    public async Task Master_weights_go_on_to_the_bit(string kind, int ranks) => await GoesOn(InHalfPrecision, kind, ranks);

    [Theory]
    [InlineData("ddp", 2)]
    [InlineData("zero3", 2)]
    [InlineData("pipeline", 2)]
    [InlineData("local", 2)]
    public async Task Running_statistics_go_on_to_the_bit(string kind, int ranks) => await GoesOn(
        new Half { Model = static () => nn.Sequential(nn.Linear(20, 32), nn.BatchNorm1d(32), nn.Tanh(), nn.Linear(32, 5)) }, kind, ranks);

    [Theory]
    [InlineData("ddp", 2, "zero1", 3)]
    [InlineData("zero1", 2, "zero2", 3, Traits = ["Duration", "Long"])]
    [InlineData("zero2", 3, "zero3", 2, Traits = ["Duration", "Long"])]
    [InlineData("zero3", 2, "pipeline", 3)]
    [InlineData("pipeline", 3, "single", 1)]
    [InlineData("pipeline", 3, "pipeline", 2, Traits = ["Duration", "Long"])]
    public async Task Frozen_and_tied_parameters_come_along(string kind, int ranks, string other, int others)
    {
        foreach (Half half in (Half[])[new Half { Model = Frozen }, new Half { Model = Tied }])
        {
            await GoesOn(half, kind, ranks);
            await GoesOnElsewhere(half, kind, ranks, other, others);
        }

        static nn.Module<Tensor, Tensor> Frozen()
        {
            Linear middle = nn.Linear(16, 16);
            middle.weight.requires_grad = false;
            return nn.Sequential(nn.Linear(20, 32), nn.Tanh(), nn.Linear(32, 16), middle, nn.Linear(16, 5));
        }

        static nn.Module<Tensor, Tensor> Tied()
        {
            Linear first = nn.Linear(20, 20), last = nn.Linear(20, 20);
            last.weight = first.weight;
            return nn.Sequential(first, nn.Tanh(), nn.Linear(20, 20), nn.Tanh(), last, nn.Linear(20, 5));
        }
    }

    [Theory]
    [InlineData("ddp", 4, "ddp", 2)]
    [InlineData("single", 1, "zero3", 3)]
    [InlineData("zero1", 3, "zero1", 2)]
    [InlineData("zero2", 3, "zero2", 2)]
    [InlineData("zero3", 3, "zero3", 2)]
    [InlineData("tensor", 4, "tensor", 2)]
    [InlineData("mesh pipeline", 4, "single", 1)]
    [InlineData("single", 1, "mesh tensor", 4)]
    [InlineData("mesh tensor", 4, "mesh pipeline", 4)]
    public async Task Other_ranks_go_on_as_if_nothing_had_happened(string kind, int ranks, string other, int others) =>
        await GoesOnElsewhere(new Half(), kind, ranks, other, others);

    // Steps in half precision differ with the ranks' parts of a batch, so that what they begin with is compared.
    [Theory]
    [InlineData("ddp", 3, "single", 1)]
    [InlineData("zero1", 2, "zero3", 3)]
    [InlineData("zero3", 3, "pipeline", 2)]
    [InlineData("pipeline", 2, "ddp", 3)]
    [InlineData("backup", 3, "zero2", 2)]
    [InlineData("ddp", 2, "backup", 3)]
    public async Task Master_weights_and_momentum_come_to_other_ranks_as_they_were(string kind, int ranks, string other, int others)
    {
        TrainingState saved = Gathered(await InHalfPrecision.Whole(kind, ranks));
        Assert.Equal(float32, saved["model.0.weight"][0].Type);
        AssertSame(saved, await InHalfPrecision.Restored(other, others, saved), 0);
    }

    /// <summary>Every strategy, with as many ranks as show how it divides what it has.</summary>
    public static TheoryData<string, int> Strategies { get; } = new()
    {
        { "single", 1 },
        { "ddp", 2 },
        { "backup", 3 },
        { "zero1", 3 },
        { "zero2", 2 },
        { "zero3", 3 },
        { "pipeline", 3 },
        { "tensor", 2 },
        { "mesh tensor", 4 },
        { "mesh pipeline", 4 },
        { "local", 3 },
        { "diloco", 2 },
        { "gossip", 3 },
        { "choco", 2 },
    };

    [Theory]
    [MemberData(nameof(Strategies))]
    public Task What_ranks_have_learned_comes_to_those_of_other_strategies_as_it_was(string kind, int ranks)
    {
        (string Kind, int Ranks)[] all = [.. Strategies.Select(static row => row.Data)];
        int index = Array.IndexOf(all, (kind, ranks));
        // Every strategy restores the state of the one before it, which is mostly of its family, and that of a distant one.
        return AssertRestoredAsync(kind, ranks, [all[(index + 1) % all.Length], all[(index + (all.Length / 2)) % all.Length]]);
    }

    [Theory]
    [MemberData(nameof(Strategies))]
    [Trait("Duration", "Long")]
    public Task What_ranks_have_learned_comes_to_those_of_every_other_strategy_as_it_was(string kind, int ranks) =>
        AssertRestoredAsync(kind, ranks, Strategies.Select(static row => row.Data));

    private static async Task AssertRestoredAsync(string kind, int ranks, IEnumerable<(string Kind, int Ranks)> targets)
    {
        TrainingState saved = Gathered(await new Half().Whole(kind, ranks));
        foreach ((string other, int others) in targets)
        {
            // What ranks have of their own becomes their mean, whose last digit depends on how it is summed.
            AssertSame(saved, await new Half().Restored(other, others, saved), 1e-6);
        }
    }

    private static void AssertSame(TrainingState saved, IReadOnlyList<StateTensor>[] ranks, double tolerance)
    {
        var restored = new TrainingState(ranks);
        string[] names = [.. saved.Names.Where(static name => name.StartsWith("model.", StringComparison.Ordinal)
            || name.StartsWith("optimizer.", StringComparison.Ordinal))];
        Assert.InRange(names.Length, 2 * 6, 4 * 6);
        foreach (string name in names)
        {
            using DisposeScope scope = NewDisposeScope();
            var whole = Placement.Whole([.. saved[name][0].Placement.Slice.Shape]);
            Tensor before = Reshard.Read(name, whole, saved[name])!, after = Reshard.Read(name, whole, restored[name])!;
            Assert.True(before.to(float64).allclose(after.to(float64), tolerance, tolerance), name);
        }
    }

    // Averaged in every step, and with an optimizer whose steps are sums, ranks by themselves do what all do together.
    [Theory]
    [InlineData("averaging", 4, "averaging", 2)]
    [InlineData("averaging", 2, "averaging", 4)]
    [InlineData("averaging", 3, "single", 1)]
    [InlineData("ddp", 2, "averaging", 3)]
    public async Task Ranks_that_train_by_themselves_go_on_with_their_mean(string kind, int ranks, string other, int others)
    {
        var half = new Half { Optimizer = static parameters => optim.SGD(parameters, 0.1, momentum: 0.9) };
        await GoesOnElsewhere(half, kind, ranks, other, others);
    }

    [Theory]
    [InlineData("gossip", 4, "gossip", 2)]
    [InlineData("choco", 3, "choco", 4)]
    [InlineData("diloco", 3, "diloco", 2)]
    [InlineData("ddp topk:0.05", 4, "ddp topk:0.05", 2)]
    [InlineData("ddp int8", 2, "ddp int8", 3)]
    [InlineData("ddp powersgd:2", 3, "ddp powersgd:2", 2)]
    public async Task The_mean_of_what_ranks_have_of_their_own_stays_what_it_was(string kind, int ranks, string other, int others)
    {
        TrainingState saved = Gathered(await new Half().Whole(kind, ranks));
        Half.Outcome[] second = await new Half().Second(other, others, saved);
        Assert.All(second, static rank => Assert.All(rank.Losses, static loss => Assert.InRange(loss, 0, 2)));
        Assert.All(second, static rank => Assert.Equal(12, rank.End.TotalSteps));
        foreach (string name in saved.Names.Where(name => saved[name][0].Placement.Rule == StateRule.Averaged))
        {
            using DisposeScope scope = NewDisposeScope();
            Tensor mean = stack(saved[name].Select(static part => part.Read().to(float64))).mean([0]);
            for (int rank = 0; rank < others; rank++)
            {
                Placement placement = saved[name][0].Placement with { Index = rank, Count = others };
                var target = new StateTensor(name, "", zeros_like(mean), placement);
                Assert.True(Reshard.Fill(target, saved[name]));
                Assert.True(target.Value.allclose(mean, 1e-12, 1e-12), name);
            }
        }
    }

    [Fact]
    public async Task Stochastic_gradient_push_goes_on_with_the_parameters_it_had()
    {
        (float[] Parameters, IReadOnlyList<StateTensor> State)[] first = await Peers.Run(2, place => Push(place, null));
        var saved = new TrainingState(first.Select(static rank => rank.State));
        (float[] Parameters, IReadOnlyList<StateTensor> State)[] second = await Peers.Run(3, place => Push(place, saved));
        Assert.All(second, rank => Assert.Equal(first[0].Parameters, rank.Parameters));

        static async Task<(float[], IReadOnlyList<StateTensor>)> Push(Collectives.ProcessGroupOptions place, TrainingState? from)
        {
            using InMemoryDataset data = Models.Data();
            using nn.Module<Tensor, Tensor> model = Models.Mlp(from is null ? 1 : 2);
            using GossipPush strategy = await GossipPush.JoinAsync(place);
            var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0.1, momentum: 0.9), Models.CrossEntropy)
            {
                Strategy = strategy,
                BatchSize = 24,
            };
            if (from is null) await trainer.FitAsync(data, epochs: 2);
            else trainer.Restore(from);
            await trainer.EvaluateAsync(data);
            Assert.Equal(8, trainer.Position.TotalSteps);
            return (Models.Parameters(model), [.. trainer.State().Select(static part => part.Copy())]);
        }
    }

    [Theory]
    [InlineData("sgd")]
    [InlineData("momentum")]
    [InlineData("adam")]
    [InlineData("amsgrad")]
    [InlineData("adamw")]
    [InlineData("distributed")]
    [InlineData("adagrad")]
    [InlineData("adadelta")]
    [InlineData("adamax")]
    [InlineData("nadam")]
    [InlineData("radam")]
    [InlineData("rmsprop")]
    [InlineData("asgd")]
    [InlineData("rprop")]
    public async Task What_an_optimizer_remembers_goes_on_to_the_bit_and_to_other_ranks(string kind)
    {
        var half = new Half
        {
            Optimizer = parameters => kind switch
            {
                "sgd" => optim.SGD(parameters, 0.05),
                "momentum" => optim.SGD(parameters, 0.05, momentum: 0.9),
                "adam" => optim.Adam(parameters, 0.01),
                "amsgrad" => optim.Adam(parameters, 0.01, amsgrad: true),
                "adamw" => optim.AdamW(parameters, 0.01),
                "distributed" => new DistributedAdam(parameters, 0.01),
                "adagrad" => optim.Adagrad(parameters, 0.01),
                "adadelta" => optim.Adadelta(parameters, 1),
                "adamax" => optim.Adamax(parameters, 0.01),
                "nadam" => optim.NAdam(parameters, 0.01),
                "radam" => optim.RAdam(parameters, 0.01),
                "rmsprop" => optim.RMSProp(parameters, 0.01, momentum: 0.5, centered: true),
                "asgd" => optim.ASGD(parameters, 0.05),
                _ => optim.Rprop(parameters, 0.01),
            },
        };
        await GoesOn(half, "single", 1);
        // The sign of a gradient that is nearly 0, which is all that it looks at, depends on how it was summed.
        if (kind != "rprop") await GoesOnElsewhere(half, "zero2", 3, "ddp", 2);
    }

    [Fact]
    public async Task Another_model_is_an_error_that_names_the_parameter()
    {
        TrainingState saved = Gathered(await new Half().Whole("single", 1));
        var other = new Half
        {
            Model = static () =>
                nn.Sequential(nn.Linear(20, 32), nn.Tanh(), nn.Linear(32, 16), nn.Tanh(), nn.Linear(16, 8), nn.Linear(8, 5)),
        };
        var error = await Assert.ThrowsAsync<AggregateException>(() => other.Second("single", 1, saved));
        Assert.Contains(
            "the saved state does not match this model: '4.weight' is [5, 16], and here [8, 16]; ", error.ToString(),
            StringComparison.Ordinal);
        other = new Half { Model = static () => nn.Sequential(("first", nn.Linear(20, 5))) };
        error = await Assert.ThrowsAsync<AggregateException>(() => other.Second("single", 1, saved));
        Assert.Contains("the saved state does not match this model: it has no 'first.weight'", error.ToString(), StringComparison.Ordinal);
    }


    private async Task GoesOn(Half half, string kind, int ranks)
    {
        half = half with { Folder = NewFolder() };
        Half.Outcome[] whole = await half.Whole(kind, ranks);
        Half.Outcome[] second = await half.Second(kind, ranks);
        foreach ((Half.Outcome expected, Half.Outcome actual) in whole.Zip(second))
        {
            Assert.Equal(expected.Losses, actual.Losses);
            Assert.Equal(expected.End, actual.End);
            Assert.Equal(expected.State.Keys, actual.State.Keys);
            foreach ((string name, float[] values) in expected.State) Assert.Equal(values, actual.State[name]);
        }
    }

    private async Task GoesOnElsewhere(Half half, string kind, int ranks, string other, int others)
    {
        half = half with { Folder = NewFolder() };
        Half.Outcome[] whole = await half.Whole(kind, ranks);
        Half.Outcome[] second = await half.Second(other, others);
        foreach (Half.Outcome rank in second)
        {
            Assert.Equal(whole[0].End, rank.End);
            foreach ((string name, float[] values) in whole[0].State) Models.AssertClose(values, rank.State[name], 1e-5, 2e-6);
        }

        // Where ranks train by themselves, losses are their own.
        if (kind != "averaging" && other != "averaging") Models.AssertClose(whole[0].Losses, second[0].Losses, 2e-6, 1e-6);
    }

    private string NewFolder() => Path.Combine(directory, $"{folders++}");

    private static TrainingState Gathered(Half.Outcome[] ranks) => new(ranks.Select(static rank => rank.Middle));
}
