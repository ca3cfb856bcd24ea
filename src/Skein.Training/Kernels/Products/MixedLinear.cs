using Skein.Training.Kernels.Cuda;
using Skein.Training.LibTorch.Cuda;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Kernels.Products;

/// <summary>
/// A linear layer on a GPU under autocast to bfloat16, together with its LoRA update. It consists of matrix products alone: it reads the
/// <see cref="RoundedWeights"/>, gets float32 gradients straight from the products, and lets the products do all additions.
/// </summary>
/// <remarks>
/// A weight without such a copy is rounded in each pass and not kept between them, so a sharded model holds no more than its shards. The
/// inputs are the states and the layer's parameters, in the order of <see cref="Operands"/>. The outputs are the result and optionally the
/// states, as <see cref="HalfLinear.CallSharing"/> explains.
/// </remarks>
internal sealed class MixedLinear : GraphOperator
{
    private readonly Operands operands;
    private readonly float scale;
    private readonly bool passesOn;

    // For each input, the type of its gradient; null if it needs none.
    private readonly ScalarType?[] gradientTypes;

    private MixedLinear(Operands operands, float scale, bool passesOn, Tensor[] inputs)
    {
        this.operands = operands;
        this.scale = scale;
        this.passesOn = passesOn;
        gradientTypes = Array.ConvertAll(inputs, static input => input.requires_grad ? input.dtype : (ScalarType?)null);
    }

    private bool HasBias => operands.Bias is not null;

    private bool HasUpdate => operands.Down is not null;

    public static bool Suits(Linear layer, Tensor input) =>
        FusedOperator.AcceptsGpu(input) && Autocast.TypeOnGpu == bfloat16 && input.dim() > 1
        && CudaProgram.Supports(input.dtype) && CudaProgram.Supports(layer.weight.dtype)
        && GpuCard.Find(input.device_index) is not { HasBFloat16: false } && KernelCheck.Passes(input, default(Trial));

    /// <summary>
    /// Does what the layer's <c>forward</c> does under autocast. If asked, it also passes on an input that needs a gradient.
    /// </summary>
    public static (Tensor Output, Tensor? PassedOn) Apply(Linear layer, Tensor input, bool passesOn)
    {
        ILowRankUpdate? update = layer.children().OfType<ILowRankUpdate>().FirstOrDefault(static child => child.TryHandOver());
        Tensor[] outputs = Run(input.to(bfloat16), new(layer.weight, layer.bias, update?.A, update?.B), update?.Scale ?? 0, passesOn);
        return (outputs[0], outputs.ElementAtOrDefault(1));
    }

    protected override Tensor[] ForwardAll(Tensor[] inputs, List<Tensor> saved)
    {
        Tensor states = inputs[0].contiguous();
        Tensor rows = states.flatten(0, -2);
        Tensor output = nn.functional.linear(rows, operands.Weight.to(bfloat16), operands.Bias?.to(bfloat16));
        bool needsRows = gradientTypes[1] is not null || HasUpdate;
        saved.AddRange(needsRows ? rows : null!, operands.Weight.detach());
        if (HasUpdate)
        {
            Tensor narrow = MultiplyScaled(rows, operands.Down!.to(bfloat16).t());
            output.addmm_(narrow, operands.Up!.to(bfloat16).t());
            saved.AddRange(narrow, operands.Down.detach(), operands.Up.detach());
        }

        output = output.unflatten(0, states.shape[..^1]);
        return passesOn ? [output, states] : [output];
    }

    protected override Tensor?[] BackwardAll(Tensor?[] gradients, List<Tensor> saved)
    {
        Tensor ofOutput = gradients[0]!.contiguous().flatten(0, -2);
        Tensor rows = saved[0];
        var results = new Tensor?[gradientTypes.Length];
        Tensor? ofRows = null;
        if (gradientTypes[0] is not null)
        {
            Tensor weight = saved[1].to(bfloat16);
            // In place, since only the later layer's own product has made that gradient.
            ofRows = gradients is [_, { } later] ? later.contiguous().flatten(0, -2).addmm_(ofOutput, weight) : ofOutput.mm(weight);
        }

        if (gradientTypes[1] is { } weightType) results[1] = Multiply(ofOutput.t(), rows, weightType);
        if (HasBias && gradientTypes[2] is { } biasType) results[2] = ofOutput.sum(0, type: biasType);
        if (HasUpdate)
        {
            Tensor ofNarrow = MultiplyScaled(ofOutput, saved[4].to(bfloat16));
            ofRows?.addmm_(ofNarrow, saved[3].to(bfloat16));
            if (gradientTypes[^2] is { } downType) results[^2] = Multiply(ofNarrow.t(), rows, downType);
            if (gradientTypes[^1] is { } upType) results[^1] = Multiply(ofOutput.t(), saved[2], upType);
        }

        results[0] = ofRows?.unflatten(0, gradients[0]!.shape[..^1]);
        return results;
    }

    private static Tensor[] Run(Tensor states, Operands parameters, double scale, bool passesOn)
    {
        Tensor[] inputs = [states, .. parameters.List().Select(ViewIfTrained)];
        var rounded = new Operands(
            RoundedWeights.Prefer(parameters.Weight), RoundedWeights.Prefer(parameters.Bias),
            RoundedWeights.Prefer(parameters.Down), RoundedWeights.Prefer(parameters.Up));
        return new MixedLinear(rounded, (float)scale, passesOn && states.requires_grad, inputs).RunAll(inputs);
    }

    private static Tensor Multiply(Tensor left, Tensor right, ScalarType type) =>
        type == left.dtype ? left.mm(right) : (Tensor)ScriptedOperators.Call("multiply_into", left, right, (int)type);

    // With a beta of 0, the old values are not read.
    private Tensor MultiplyScaled(Tensor left, Tensor right) =>
        left.new_empty([left.size(0), right.size(1)]).addmm_(left, right, beta: 0, alpha: scale);

    private readonly record struct Operands(Tensor Weight, Tensor? Bias, Tensor? Down, Tensor? Up)
    {
        public IEnumerable<Tensor> List() => new[] { Weight, Bias, Down, Up }.OfType<Tensor>();
    }

    // Two layers that share their input: one with a bias and an update, and a plain one.
    private readonly record struct Trial : IKernelTrial
    {
        private const int Inputs = 64, Outputs = 48, Rank = 8;
        private const double Scale = 0.25;

        public string Name => "linear layers in mixed precision";

        public Tensor[] CreateInputs(TrialValues values) =>
        [
            values.DrawTrained(bfloat16, 2, 19, Inputs), values.DrawTrained(float32, Outputs, Inputs), values.DrawTrained(float32, Outputs),
            values.DrawTrained(float32, Rank, Inputs), values.DrawTrained(float32, Outputs, Rank),
            values.DrawTrained(float32, Outputs, Inputs),
        ];

        public Tensor[] RunKernel(Tensor[] inputs)
        {
            Tensor[] first = Run(inputs[0], new(inputs[1], inputs[2], inputs[3], inputs[4]), Scale, passesOn: true);
            return [first[0], Run(first[1], new(inputs[5], null, null, null), scale: 0, passesOn: false)[0]];
        }

        public Tensor[] RunReference(Tensor[] inputs)
        {
            Tensor update = nn.functional.linear(nn.functional.linear(inputs[0], inputs[3]), inputs[4]) * Scale;
            return [nn.functional.linear(inputs[0], inputs[1], inputs[2]) + update, nn.functional.linear(inputs[0], inputs[5])];
        }
    }
}
