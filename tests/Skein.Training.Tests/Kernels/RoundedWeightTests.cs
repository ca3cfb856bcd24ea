using Skein.Training.Data;
using Skein.Training.Kernels;
using Skein.Training.Kernels.Products;
using Skein.Training.Optimizers;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Tests;

/// <summary>The update on a GPU, and the bfloat16 copies of the weights that it writes.</summary>
[Trait("Tier", "Full")]
[Trait("Device", "Gpu")]
[Trait("Needs", "Gpu")]
[Trait("Smoke", "Gpu")]
public sealed class RoundedWeightTests
{
    private readonly Device gpu = new(DeviceType.CUDA, 0);

    [Theory]
    [InlineData("adamw", true)]
    [InlineData("adam", true)]
    [InlineData("adamw", false)]
    [InlineData("sgd", false)]
    public void A_scaled_update_equals_torchsharps_and_a_scale_of_nan_changes_nothing(string name, bool usesKernel)
    {
        using var scope = NewDisposeScope();
        random.manual_seed(1);
        // More tensors than one launch takes, of lengths around that of a block.
        Parameter[] expected = [.. Enumerable.Range(0, 70).Select(static at => nn.Parameter(randn(at % 9 == 0 ? 4090 + at : 1 + at)))];
        Parameter[] actual = [.. expected.Select(parameter => nn.Parameter(parameter.detach().to(gpu)))];
        using optim.Optimizer plain = Create(expected), fused = Create(actual);
        using var rounded = new RoundedWeights(usesKernel);

        foreach (float scale in (float[])[0.5f, 1, 3, float.NaN])
        {
            using RoundedWeights.Step step = rounded.BeginStep();
            Tensor[] copies = [.. actual.Select(static parameter => RoundedWeights.Prefer(parameter))];
            foreach ((Parameter onCpu, Parameter onGpu) in expected.Zip(actual))
            {
                Tensor gradient = randn(onCpu.shape);
                onGpu.grad = gradient.to(gpu);
                onCpu.grad = gradient * scale;
            }

            if (float.IsFinite(scale)) plain.step();
            FusedOptimizer.Step(fused, actual, tensor(scale, device: gpu));

            Formulas.AssertClose(cat(expected), cat(actual), 1e-6);
            if (float.IsFinite(scale)) Formulas.AssertClose(JoinGradients(expected), JoinGradients(actual), 1e-6);
            if (usesKernel) Assert.True(cat(actual).detach().to(bfloat16).Equals(cat(copies)));
        }

        static Tensor JoinGradients(Parameter[] parameters) => cat([.. parameters.Select(static parameter => parameter.grad!)]);

        optim.Optimizer Create(Parameter[] parameters) => name switch
        {
            "adamw" => optim.AdamW(parameters, 0.01, weight_decay: 0.1),
            "adam" => optim.Adam(parameters, 0.01, weight_decay: 0.1),
            _ => optim.SGD(parameters, 0.01, momentum: 0.9),
        };
    }

    [Theory]
    [InlineData("adamw")]
    [InlineData("muon")]
    public async Task Each_step_reads_the_current_weights_also_after_a_callback_has_changed_them(string name)
    {
        List<double> unfused;
        using (FusedOperator.ExcludeGpus()) unfused = await TrainAsync();
        List<double> fused = await TrainAsync();

        Assert.Equal(unfused, fused, static (one, other) => Math.Abs(one - other) < 0.02 * one);
        // With all weights at zero, the four classes are equally likely.
        Assert.Equal(Math.Log(4), fused[3], 1e-5);
        Assert.NotEqual(Math.Log(4), fused[4], 1e-3);

        async Task<List<double>> TrainAsync()
        {
            using TwoLayers model = Models.Seeded(1, static () => new TwoLayers()).to(gpu);
            using InMemoryDataset data = Models.Seeded(2, static () => new InMemoryDataset(randn(16, 16), randint(4, [16], int64)));
            List<double> losses = [];
            var trainer = new Trainer(model, all => name == "muon" ? new Muon(model, 0.02) : optim.AdamW(all, 0.1), Models.CrossEntropy)
            {
                BatchSize = 16,
                MixedPrecision = MixedPrecision.BFloat16,
                StepCompleted = step =>
                {
                    losses.Add(step.Loss);
                    if (losses.Count == 3) foreach (Parameter parameter in model.parameters()) nn.init.zeros_(parameter);
                },
            };
            trainer.Core.FusesOperators = true;
            await trainer.FitAsync(data, 5, TestContext.Current.CancellationToken);
            return losses;
        }
    }

    private sealed class TwoLayers : nn.Module<Tensor, Tensor>
    {
        private readonly Linear first = nn.Linear(16, 16), second = nn.Linear(16, 16), head = nn.Linear(16, 4);

        public TwoLayers() : base(nameof(TwoLayers)) => RegisterComponents();

        public override Tensor forward(Tensor input) =>
            HalfLinear.Call(head, HalfLinear.Call(second, HalfLinear.Call(first, input).tanh()));
    }
}
