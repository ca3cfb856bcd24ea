using System.Runtime.InteropServices;
using Skein.TestKit;
using Skein.Training.Checkpointing;
using Skein.Training.Data;
using Skein.Training.LibTorch;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests.Sharding;

/// <summary>A sharded or pipelined model that is used outside its strategy throws, and names the remedy.</summary>
[Trait("Platform", "x64")]
[Trait("Kind", "Native")]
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

    [Fact]
    public Task A_stage_3_model_that_runs_no_hook_is_refused_before_and_after_the_strategy_ends() => RankThreads.Run(2, async group =>
    {
        using InMemoryDataset data = Models.Data(count: 32);
        using Unhooked model = Models.Seeded(1, static () => new Unhooked(20, 5));
        using (var strategy = new ShardedDataParallel(group))
        {
            await CreateTrainer(model, strategy).FitAsync(data);
            AssertRefused("'hidden.weight'…call()…GatherParameters");
        }

        AssertRefused("'hidden.weight'…disposed…FullState");
        Assert.Equal([16, 20], model.parameters().First().shape);
        using var next = new SingleProcess();
        MessageAssert.Names("'hidden.weight'…FullState", Assert.Throws<InvalidOperationException>(() => next.Attach(model)).Message);
        return 0;

        void AssertRefused(string names)
        {
            Action[] uses =
            [
                () => model.forward(data.Features),
                () => model.save(Path.Combine(folder, $"{group.Rank}.dat")),
                () => model.to(float64),
            ];
            Assert.All(uses, use => MessageAssert.Names(names, Assert.Throws<ExternalException>(use).Message));
        }
    });

    // Windows reports these casts as an SEHException, which lacks the message; see NativeCasts.
    [Theory]
    [Trait("Platform", "Linux")]
    [InlineData("embedding")]
    [InlineData("recurrent")]
    [InlineData("transformer")]
    [Trait("Tier", "Full")]
    public Task Casting_a_sharded_native_layer_throws_and_keeps_its_weights(string kind) => RankThreads.Run(2, group =>
    {
        using nn.Module model = Models.Seeded(1, () => new Holder(Create()));
        float[] expected = Models.Parameters(model);
        using (var strategy = new ShardedDataParallel(group))
        {
            strategy.Attach(model);
            AssertRefused("GatherParameters");
            Assert.Equal(expected, Models.Parameters(strategy, model));
        }

        AssertRefused("disposed");
        using nn.Module other = Create().to(float64);
        Assert.All(other.parameters(), static parameter => Assert.Equal(float64, parameter.dtype));
        return 0;

        nn.Module Create() => kind switch
        {
            "embedding" => nn.Embedding(10, 4),
            "recurrent" => nn.LSTM(4, 4),
            _ => nn.TransformerEncoderLayer(4, 2, 8),
        };

        void AssertRefused(string remedy)
        {
            Action[] casts = [() => model.to(float64), () => model.to(CPU, bfloat16)];
            Assert.All(casts, cast => MessageAssert.Names($"'layer.…{remedy}", Assert.Throws<ExternalException>(cast).Message));
        }
    });

    [Fact]
    public Task A_pipeline_that_runs_no_hook_is_refused() => RankThreads.Run(2, static async group =>
    {
        using InMemoryDataset data = Models.Data(count: 32);
        using Sequential model = Models.Seeded(1, static () => nn.Sequential(new Unhooked(20, 20), new Unhooked(20, 5)));
        using var strategy = new PipelineParallel(group);
        await CreateTrainer(model, strategy).FitAsync(data);
        Assert.Throws<ExternalException>(() => model.forward(data.Features));
        return 0;
    });

    [Fact]
    public async Task A_penalty_on_another_pipeline_stages_weights_is_refused()
    {
        var errors = await Assert.ThrowsAsync<AggregateException>(() => RankThreads.Run(2, static async group =>
        {
            using InMemoryDataset data = Models.Data(count: 32);
            using nn.Module<Tensor, Tensor> model = Models.Mlp();
            using var strategy = new PipelineParallel(group);
            Tensor weight = model.get_parameter("0.weight")!;
            Tensor Penalize(Tensor output, Tensor labels) => Models.CrossEntropy(output, labels) + weight.abs().sum();
            var trainer = new Trainer(model, static parameters => optim.SGD(parameters, 0.1), Penalize) { Strategy = strategy };
            return await trainer.FitAsync(data);
        }));
        Assert.All(errors.InnerExceptions, static error => MessageAssert.Names("'0.weight'…weight decay", error.Message));
    }

    [Fact]
    public Task A_tensor_parallel_model_that_runs_no_hook_answers_like_the_whole_one() => RankThreads.Run(2, static async group =>
    {
        using InMemoryDataset data = Models.Data(count: 32);
        using Unhooked model = Models.Seeded(1, static () => new Unhooked(20, 5));
        using Unhooked whole = Models.Seeded(2, static () => new Unhooked(20, 5));
        var plan = new TensorParallelPlan(new("hidden", TensorParallelKind.Column), new("head", TensorParallelKind.Row));
        using var strategy = new TensorParallel(group, plan);
        await CreateTrainer(model, strategy).FitAsync(data);
        using var noGradient = no_grad();
        foreach ((string name, Tensor value) in strategy.FullState(model)) whole.get_parameter(name)!.copy_(value);
        Models.AssertClose([.. whole.forward(data.Features).data<float>()], [.. model.forward(data.Features).data<float>()], 1e-5, 1e-6);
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
    [InlineData("zero3", "'0.weight'…ExponentialMovingAverage")]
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

    private sealed class Unhooked : nn.Module<Tensor, Tensor>
    {
        private readonly nn.Module<Tensor, Tensor> hidden, head;

        public Unhooked(int inputs, int outputs)
            : base(nameof(Unhooked))
        {
            hidden = nn.Linear(inputs, 16, hasBias: false);
            head = nn.Linear(16, outputs);
            RegisterComponents();
        }

        public override Tensor forward(Tensor input) => head.forward(hidden.forward(input).tanh());
    }

    private sealed class Holder : nn.Module<Tensor, Tensor>
    {
        public Holder(nn.Module layer)
            : base(nameof(Holder)) => register_module(nameof(layer), layer);

        public override Tensor forward(Tensor input) => input;
    }

    private sealed class Classifier : nn.Module<Tensor, Tensor>
    {
        private readonly Linear hidden = nn.Linear(20, 16), head = nn.Linear(16, 5);

        public Classifier()
            : base(nameof(Classifier)) => RegisterComponents();

        public override Tensor forward(Tensor input) => head.call(hidden.call(input).tanh());
    }
}
