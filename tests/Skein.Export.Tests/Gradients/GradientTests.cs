using Skein.Edge;
using Skein.Export.Gradients;
using Skein.Export.Graphs;
using Skein.Workloads;
using TorchSharp.Modules;
using static TorchSharp.torch;
using static TorchSharp.torch.nn;
using static TorchSharp.torch.nn.functional;

namespace Skein.Export.Tests.Gradients;

/// <summary>Derived gradients equal LibTorch's autograd, on other parameters, inputs and batch sizes than they were derived with.</summary>
[Trait("Kind", "Numeric")]
[Trait("Platform", "x64")]
public sealed class GradientTests
{
    private static readonly Dictionary<string, (long[] Shape, Func<Module<Tensor, Tensor>> Create)> Models = new()
    {
        ["cnn"] = ([1, 28, 28], static () => Workload.Find("fashion-mnist")!.CreateModel("cnn", seed: 0)),
        ["strided, dilated and grouped convolution"] = ([4, 11, 10], static () => Sequential(
            Conv2d(4, 6, 3, stride: 2, padding: 1, groups: 2), SiLU(), Conv2d(6, 6, 2, dilation: 2), GroupNorm(3, 6), Conv2d(6, 3, 1),
            AdaptiveAvgPool2d(1), Flatten())),
        ["pooling"] = ([2, 13, 12], static () => Sequential(
            Conv2d(2, 3, 1), MaxPool2d(3, 2, 1), AvgPool2d(2), ZeroPad2d(1), Conv2d(3, 3, 2), AdaptiveMaxPool2d([1, 1]), Flatten())),
        ["pooling with ceil_mode"] = ([2, 7, 7], static () => Sequential(
            Conv2d(2, 3, 1), MaxPool2d(2, 2, 1, 1, true), AvgPool2d(3, 3, 1, true), Flatten(), Linear(12, 3))),
        ["saturated sigmoid and small logarithms"] = ([3], static () => new Function([3], static (x, w) =>
            ((x + w) * 200).sigmoid() * w + (x * w).abs().log1p() + (x * w).expm1())),
        ["frozen batch norm"] = ([2, 9], static () => Sequential(Conv1d(2, 3, 3), Frozen(BatchNorm1d(3)), ELU(), Flatten(), Linear(21, 3))),
        ["activations"] = ([5], static () => Sequential(
            Linear(5, 6), GELU(), LayerNorm(6), LeakyReLU(0.1), Linear(6, 6), Tanh(), Softplus(), Sigmoid(), ReLU6(), Linear(6, 3))),
        ["arithmetic"] = ([6], static () => new Function([6], static (x, w) =>
            ((x * w).sin() - (x / w.exp()).cos().pow(2) + (x - w).abs().add(1).log().sqrt().reciprocal() + maximum(x, w)
                + where(x > w, x * w, w).erf() - minimum(x, w).clamp(-0.5, 0.5)).narrow(1, 1, 3))),
        ["embeddings with repeated indices"] = ([7], static () => new Function([4, 3], static (x, w) =>
            w.index_select(0, x.abs().clamp(0, 3).to(int64).flatten()).view(-1, 7, 3).transpose(1, 2) is var e
                ? e.amax([2]) + e.mean([2]) : x)),
        ["splits and products"] = ([2, 6], static () => new Function([6, 6], static (x, w) =>
            x.matmul(w).chunk(2, 2) is [var a, var b]
                ? cat([a.transpose(1, 2).matmul(b).softmax(1), b], 1).slice(1, 0, 5, 2).sum(2) * w[0].narrow(0, 0, 3).expand(1, 3) : x)),
    };

    private static readonly Dictionary<string, Func<Tensor, Tensor, Tensor>> Losses = new()
    {
        ["label smoothing"] = static (output, labels) => cross_entropy(output, labels, label_smoothing: 0.1),
        ["nll"] = static (output, labels) => nll_loss(output.log_softmax(1), labels),
        ["mse and l1"] = static (output, labels) =>
            mse_loss(output.sum(1), labels.to(float32)) + l1_loss(output.sum(1), labels.to(float32)),
        ["smooth l1"] = static (output, labels) => smooth_l1_loss(output.sum(1), labels.to(float32), beta: 0.7),
        ["binary"] = static (output, labels) => binary_cross_entropy_with_logits(output.sum(1), labels.gt(0).to(float32)),
    };

    public static TheoryData<string> ModelNames => [.. Models.Keys];

    public static TheoryData<string> LossNames => [.. Losses.Keys];

    [Theory]
    [MemberData(nameof(ModelNames))]
    [Trait("Tier", "Full")]
    public void Model_gradients_match_LibTorch(string name) => Compare(Models[name].Create, Models[name].Shape, CrossEntropy);

    [Theory]
    [MemberData(nameof(LossNames))]
    [Trait("Tier", "Full")]
    public void Loss_gradients_match_LibTorch(string name) => Compare(static () => Linear(4, 3), [4], Losses[name]);

    [Fact]
    public void An_operator_without_a_rule_is_refused_by_name()
    {
        var error = Assert.Throws<NotSupportedException>(
            () => Compare(static () => new Function([3], static (x, w) => (x * w).cumsum(1)), [3], CrossEntropy));
        Assert.Contains("CumSum", error.Message);
    }

    [Fact]
    public void Training_that_the_graph_would_get_wrong_is_refused()
    {
        Assert.Throws<NotSupportedException>(() => Compare(static () => Sequential(Linear(4, 3), Dropout(0.5)), [4], CrossEntropy));
        Assert.Throws<NotSupportedException>(
            () => Compare(static () => Linear(4, 3), [4],
                static (output, labels) => cross_entropy(output, labels, reduction: Reduction.Sum)));
    }

    private static Tensor CrossEntropy(Tensor output, Tensor labels) => cross_entropy(output, labels);

    private static Module<Tensor, Tensor> Frozen(Module<Tensor, Tensor> layer)
    {
        layer.eval();
        return layer;
    }

    private static void Compare(Func<Module<Tensor, Tensor>> create, long[] shape, Func<Tensor, Tensor, Tensor> loss)
    {
        using var scope = NewDisposeScope();
        using var random = new Generator(1);
        using Module<Tensor, Tensor> model = create();
        Randomize();
        LossGraphs graphs = LossGraphs.Derive(model, loss, randn([4, .. shape], generator: random), arange(4).remainder(3));

        Randomize();
        (Tensor features, Tensor labels) = (randn([7, .. shape], generator: random), arange(7).remainder(3));
        model.zero_grad();
        Tensor expected = loss(model.call(features), labels);
        expected.backward();
        using var runtime = OnnxModel.FromBytes(graphs.Gradient, threads: 1);
        IReadOnlyDictionary<string, OnnxTensor> results = runtime.Run(new Dictionary<string, OnnxTensor>
        {
            ["parameters"] = OnnxFormat.ToRuntime(cat([.. model.parameters().Select(static one => one.detach().flatten())])),
            ["features"] = OnnxFormat.ToRuntime(features),
            ["labels"] = OnnxFormat.ToRuntime(labels.to(float32)),
        });

        Assert.Equal(expected.item<float>(), results["mean_loss"].As<float>()[0], 1e-4);
        Tensor[] actual = tensor(results["gradient"].As<float>()).split([.. model.parameters().Select(static one => one.numel())]);
        foreach (((string name, Parameter parameter), Tensor gradient) in model.named_parameters().Zip(actual))
        {
            float difference = (parameter.grad!.flatten() - gradient).abs().max().item<float>();
            Assert.True(difference < 1e-4 * Math.Max(0.01, parameter.grad.abs().max().item<float>()), $"{name} differs by {difference}");
        }

        void Randomize()
        {
            using var noGradients = no_grad();
            foreach (Parameter parameter in model.parameters())
            {
                parameter.copy_(randn(parameter.shape, generator: random) / Math.Sqrt(parameter.numel() / parameter.shape[0]));
            }
        }
    }

    private sealed class Function : Module<Tensor, Tensor>
    {
        private readonly Func<Tensor, Tensor, Tensor> compute;
        private readonly Parameter weight;

        public Function(long[] shape, Func<Tensor, Tensor, Tensor> compute) : base(nameof(Function))
        {
            (this.compute, weight) = (compute, Parameter(zeros(shape)));
            RegisterComponents();
        }

        public override Tensor forward(Tensor input) => compute(input, weight);
    }
}
