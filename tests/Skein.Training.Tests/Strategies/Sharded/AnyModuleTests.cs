using Skein.Training.Data;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Sharding;

/// <summary>Modules that take and return other things than one tensor, as units of their own and as the whole model.</summary>
public class AnyModuleTests
{
    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    [Trait("Tier", "Full")]
    public async Task Units_of_any_inputs_and_outputs_equal_one_process(bool overlap)
    {
        Strategies.Training training = new()
        {
            Model = static () => new Mixed(),
            Data = static () => Models.Data(count: 32),
            BatchSize = 8,
            Accumulation = 2,
        };
        var options = new ShardedOptions { Units = static (_, module) => module is Pair or Named, Overlap = overlap };
        Strategies.AssertSame(
            await Baseline.OnceAsync(() => training.Run(new SingleProcess())),
            await RankThreads.Run(2, group => training.Run(new ShardedDataParallel(group, options))));
    }

    [Fact]
    public async Task A_model_that_is_never_called_as_a_module_equals_one_process()
    {
        float[] expected = await Train(new SingleProcess());
        float[][] ranks = await RankThreads.Run(2, group => Train(new ShardedDataParallel(group)));
        Assert.All(ranks, rank => Models.AssertClose(expected, rank, 1e-5, 1e-6));

        static async Task<float[]> Train(Strategy strategy)
        {
            using (strategy)
            {
                using InMemoryDataset data = Models.Data(count: 32);
                using Uncalled model = Models.Seeded(1, static () => new Uncalled());
                using SGD optimizer = optim.SGD(model.parameters(), 0.1, momentum: 0.9);
                var trainer = new Trainer<(Tensor Features, Tensor Labels)>(
                    model, optimizer, batch => Models.CrossEntropy(model.Scores(batch.Features), batch.Labels))
                {
                    Strategy = strategy,
                    BatchSize = 8,
                };
                await trainer.FitAsync(data, epochs: 2);
                return Models.Parameters(model);
            }
        }
    }

    private sealed record Hidden(Tensor Value);

    /// <summary>Two inputs, and a pair of outputs.</summary>
    private sealed class Pair : nn.Module<Tensor, Tensor, (Tensor First, Tensor Second)>
    {
        private readonly Linear first = nn.Linear(20, 16), second = nn.Linear(20, 16);

        public Pair()
            : base(nameof(Pair)) => RegisterComponents();

        public override (Tensor First, Tensor Second) forward(Tensor a, Tensor b) => (first.call(a), second.call(b).tanh());
    }

    /// <summary>An output that hides its tensor.</summary>
    private sealed class Named : nn.Module<Tensor, double, Hidden>
    {
        private readonly Linear linear = nn.Linear(16, 16);

        public Named()
            : base(nameof(Named)) => RegisterComponents();

        public override Hidden forward(Tensor input, double scale) => new(linear.call(input).tanh() * scale);
    }

    private sealed class Mixed : nn.Module<Tensor, Tensor>
    {
        private readonly Linear start = nn.Linear(20, 20), head = nn.Linear(16, 5);
        private readonly Pair pair = new();
        private readonly Named named = new();

        public Mixed()
            : base(nameof(Mixed)) => RegisterComponents();

        public override Tensor forward(Tensor input)
        {
            (Tensor first, Tensor second) = pair.call(input, start.call(input));
            return head.call(named.call(named.call(first, 0.5).Value, 2).Value + second);
        }
    }

    private sealed class Uncalled : nn.Module
    {
        private readonly Linear hidden = nn.Linear(20, 16), head = nn.Linear(16, 5);

        public Uncalled()
            : base(nameof(Uncalled)) => RegisterComponents();

        public Tensor Scores(Tensor input) => head.call(hidden.call(input).tanh());
    }
}
