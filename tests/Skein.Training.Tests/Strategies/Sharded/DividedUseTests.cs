using Skein.TestKit;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Sharding;

/// <summary>A sharded or pipelined model that is used outside its strategy throws, and names the remedy.</summary>
public sealed class DividedUseTests : IDisposable
{
    private readonly string folder = Directory.CreateTempSubdirectory("skein-divided-").FullName;

    public void Dispose() => Directory.Delete(folder, recursive: true);

    [Fact]
    public Task Forward_of_a_stage_3_model_class_is_refused() => RankThreads.Run(2, static async group =>
    {
        using InMemoryDataset data = Models.Data(count: 32);
        using Classifier model = Models.Seeded(1, static () => new Classifier());
        using var strategy = new ShardedDataParallel(group);
        await CreateTrainer(model, strategy).FitAsync(data);
        using var noGradient = no_grad();
        var error = Assert.Throws<InvalidOperationException>(() => model.forward(data.Features));
        MessageAssert.Names("'hidden.weight'…call()", error.Message);
        using (strategy.GatherParameters()) Assert.True(model.forward(data.Features).isfinite().all().ToBoolean());
        return 0;
    });

    [Theory]
    [InlineData("zero3")]
    [InlineData("pipeline")]
    public Task A_call_after_the_strategy_is_refused(string kind) => RankThreads.Run(2, async group =>
    {
        using InMemoryDataset data = Models.Data(count: 32);
        using nn.Module<Tensor, Tensor> model = Models.Mlp();
        using (Strategy strategy = Strategies.Create(kind, group)) await CreateTrainer(model, strategy).FitAsync(data);
        MessageAssert.Names(".weight'…FullState", Assert.Throws<InvalidOperationException>(() => model.call(data.Features)).Message);
        return 0;
    });

    [Fact]
    public Task Saving_or_loading_sharded_parameters_is_refused() => RankThreads.Run(1, group =>
    {
        string file = Path.Combine(folder, "model.safetensors");
        using nn.Module<Tensor, Tensor> model = Models.Mlp();
        using var strategy = new ShardedDataParallel(group);
        strategy.Attach(model);
        SafeTensors.Write(file, strategy.FullState(model));
        Action[] uses =
        [
            () => SafeTensors.Write(file, model.state_dict().Select(static entry => (entry.Key, entry.Value))),
            () => SafeTensors.Load(file, model),
        ];
        Assert.All(uses, static use =>
            MessageAssert.Names("'0.weight'…GatherParameters", Assert.Throws<InvalidOperationException>(use).Message));
        return 0;
    });

    [Theory]
    [InlineData("zero3", "'ema.0.weight'…ExponentialMovingAverage")]
    [InlineData("pipeline", "ExponentialMovingAverage")]
    public Task A_callback_that_averages_missing_parameters_is_refused(string kind, string names) => RankThreads.Run(2, async group =>
    {
        using InMemoryDataset data = Models.Data(count: 32);
        using nn.Module<Tensor, Tensor> model = Models.Mlp(), average = Models.Mlp();
        using Strategy strategy = Strategies.Create(kind, group);
        Trainer trainer = CreateTrainer(model, strategy, new WholeAverage(average));
        MessageAssert.Names(names, (await Assert.ThrowsAsync<InvalidOperationException>(() => trainer.FitAsync(data))).Message);
        return 0;
    });

    private static Trainer CreateTrainer(nn.Module<Tensor, Tensor> model, Strategy strategy, params ITrainerCallback[] callbacks) =>
        new(model, static parameters => optim.SGD(parameters, 0.1), Models.CrossEntropy) { Strategy = strategy, Callbacks = callbacks };

    private sealed class WholeAverage(nn.Module average) : ITrainerCallback
    {
        public void OnFitStart(FitContext fit) => fit.ExtraState.Register("ema", average);

        public void OnStepEnd(FitContext fit, StepInfo info)
        {
            using DisposeScope scope = NewDisposeScope();
            using var noGradient = no_grad();
            foreach ((Tensor mean, Tensor weight) in average.parameters().Zip(fit.Model.parameters())) mean.mul_(0.9).add_(weight, 0.1);
        }
    }

    private sealed class Classifier : nn.Module<Tensor, Tensor>
    {
        private readonly Linear hidden = nn.Linear(20, 16), head = nn.Linear(16, 5);

        public Classifier()
            : base(nameof(Classifier)) => RegisterComponents();

        public override Tensor forward(Tensor input) => head.call(hidden.call(input).tanh());
    }
}
