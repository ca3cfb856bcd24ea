using Skein.TestKit;
using Skein.Training.Data;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>What users' models and losses have besides layers with dense gradients.</summary>
public class UserModelTests
{
    [Fact]
    public void A_loss_with_parameters_of_its_own_is_refused_by_their_name()
    {
        using nn.Module<Tensor, Tensor> model = Models.Mlp();
        using var loss = new Tempered();
        var error =
            Assert.Throws<ArgumentException>(() => new Trainer(model, optim.SGD([.. model.parameters(), .. loss.parameters()], 0.1), loss));
        Assert.Contains("'temperature'", error.Message, StringComparison.Ordinal);
    }

    [Theory]
    [InlineData(false)]
    [InlineData(true)]
    public async Task An_optimizer_with_a_parameter_that_is_not_the_models_is_refused(bool createdByTrainer)
    {
        using InMemoryDataset data = Models.Data();
        using nn.Module<Tensor, Tensor> model = Models.Mlp();
        using var loss = new Tempered();
        Trainer trainer = createdByTrainer
            ? new Trainer(
                model, parameters => optim.SGD([.. parameters, .. loss.parameters()], 0.1), (output, labels) => loss.call(output, labels))
            : new Trainer(
                model, optim.SGD([.. model.parameters(), .. loss.parameters()], 0.1), (output, labels) => loss.call(output, labels));
        var error = await Assert.ThrowsAsync<InvalidOperationException>(() => trainer.FitAsync(data));
        MessageAssert.Names("optimizer…[3]", error.Message);
    }

    [Theory]
    [InlineData("single", ScalarType.BFloat16)]
    [InlineData("single", ScalarType.Float16)]
    [InlineData("ddp", ScalarType.BFloat16)]
    [InlineData("overlap", ScalarType.BFloat16, Traits = ["Duration", "Long"])]
    [InlineData("zero1", ScalarType.BFloat16, Traits = ["Duration", "Long"])]
    [InlineData("zero2", ScalarType.BFloat16, Traits = ["Duration", "Long"])]
    [InlineData("zero3", ScalarType.BFloat16)]
    [InlineData("pipeline", ScalarType.BFloat16)]
    [Trait("Tier", "Full")]
    public async Task Many_micro_batches_gradients_add_up_in_single_precision(string kind, ScalarType type)
    {
        await RankThreads.Run(kind == "single" ? 1 : 2, async group =>
        {
            using var data = new InMemoryDataset(ones([1024, 1]), zeros([1024]));
            using nn.Module<Tensor, Tensor> model = nn.Sequential(("first", nn.Linear(1, 1)), ("second", nn.Linear(1, 1)));
            using (no_grad())
            {
                foreach (Parameter parameter in model.parameters()) parameter.fill_(0.5);
            }

            model.to(type);
            using Strategy strategy = kind == "single" ? new SingleProcess() : Strategies.Create(kind, group);
            var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 1), static (output, _) => output.mean())
            {
                Strategy = strategy,
                BatchSize = 1024,
                GradientAccumulation = 512,
            };
            await trainer.FitAsync(data);
            // y = a2 (a1 x + b1) + b2: the gradients are a2 x, a2, a1 x + b1 and 1.
            double[] expected = [0, 0, -0.5, -0.5];
            Assert.Equal(expected, strategy.FullParameters(model)
                .Select(static entry => (double)entry.Value.to(ScalarType.Float32).reshape(-1)[0].item<float>()));
            trainer.Optimizer!.Dispose();
            return 0;
        });
    }

    public static TheoryData<string> Exact => Strategies.Cases(Strategies.Exact);

    [Theory]
    [MemberData(nameof(Exact))]
    [Trait("Tier", "Full")]
    public async Task Layers_in_place_repeated_elements_and_parameters_that_some_steps_do_not_use_are_as_in_one_process(string kind)
    {
        Strategies.Training training = new()
        {
            Model = static () => nn.Sequential(
                ("first", nn.Linear(20, 16)), ("relu", nn.ReLU(inplace: true)), ("odd", new OddSteps()), ("second", nn.ReLU(inplace: true)),
                ("last", nn.Linear(16, 5))),
            Data = static () => Models.Data(),
            Optimizer = static parameters => optim.SGD(parameters, 0.05, momentum: 0.9, weight_decay: 0.1),
        };
        Strategies.AssertSame(await training.Run(new SingleProcess()), await training.RunRanks(kind), 1e-6);
    }

    [Theory]
    [InlineData("single")]
    [InlineData("ddp")]
    [InlineData("zero3")]
    [InlineData("pipeline")]
    [InlineData("local")]
    [InlineData("gossip")]
    public async Task A_model_without_anything_to_train_is_measured_and_not_fitted(string kind)
    {
        using InMemoryDataset all = Models.Data();
        using nn.Module<Tensor, Tensor> same = Models.Mlp();
        double expected = Models.CrossEntropy(same.call(all.Features), all.Labels).ToDouble();
        await RankThreads.Run(kind == "single" ? 1 : 2, async group =>
        {
            using InMemoryDataset data = Models.Data();
            using nn.Module<Tensor, Tensor> model = Models.Mlp();
            foreach (Parameter parameter in model.parameters()) parameter.requires_grad = false;
            using Strategy strategy = kind == "single" ? new SingleProcess() : Strategies.Create(kind, group);
            var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0.1), Models.CrossEntropy) { Strategy = strategy };
            Assert.Equal(expected, (await trainer.EvaluateAsync(data)).Loss, 1e-5);
            var error = await Assert.ThrowsAsync<InvalidOperationException>(() => trainer.FitAsync(data));
            Assert.Contains("no parameter that requires a gradient", error.Message, StringComparison.Ordinal);
            return 0;
        });
    }

    [Fact]
    public async Task One_rank_of_all_is_the_first()
    {
        bool[] pipeline = await RankThreads.Run(3, static group =>
        {
            using Strategy strategy = Strategies.Create("pipeline", group);
            return strategy.IsMain;
        });
        bool[] copies = await RankThreads.Run(3, static group =>
        {
            using Strategy strategy = Strategies.Create("ddp", group);
            return strategy.IsMain;
        });
        Assert.Equal([true, false, false], pipeline);
        Assert.Equal([true, false, false], copies);
    }

    /// <summary>Has a layer that every second step uses, one that none does, and a buffer of one element that looks like 16.</summary>
    private sealed class OddSteps : nn.Module<Tensor, Tensor>
    {
        private readonly Linear sometimes = nn.Linear(16, 16);
        private readonly Linear never = nn.Linear(16, 16);
        private readonly Tensor scale = full(1, 0.5f).expand(16);
        private int steps;

        public OddSteps()
            : base(nameof(OddSteps))
        {
            register_buffer("scale", scale);
            RegisterComponents();
        }

        public override Tensor forward(Tensor input) => training && steps++ % 2 == 0 ? input * scale : sometimes.call(input) * scale;
    }

    private sealed class Tempered : nn.Module<Tensor, Tensor, Tensor>
    {
        private readonly Parameter temperature = new(ones(3));

        public Tempered()
            : base(nameof(Tempered)) => RegisterComponents();

        public override Tensor forward(Tensor output, Tensor labels) => nn.functional.cross_entropy(output * temperature.mean(), labels);
    }
}
