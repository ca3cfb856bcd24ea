using Skein.Training.Backends;
using Skein.Training.Planning;
using Skein.Workloads.Transformers;

namespace Skein.Workloads.Language;

/// <summary>
/// Models a transformer's times on an H200 from its operations and bytes (Williams et al. 2009, "Roofline"), so that a plan needs no GPU.
/// The rates are those that large kernels sustain. None of this has been compared with a real card.
/// </summary>
/// <param name="shape">The model.</param>
/// <param name="tokens">The length of a sample.</param>
/// <param name="use">The job's precision, optimizer and adapters.</param>
internal sealed class GpuRoofline(GptConfiguration shape, double tokens, MemoryUse use)
{
    /// <summary>The card that the rates describe.</summary>
    public const string Card = "H200";

    /// <summary>The bytes a second that a GPU sends to the others of its host, over NVLink and over PCIe.</summary>
    public const double NvLinkRate = 360e9, PcieRate = 20e9;

    /// <summary>Smaller cards seldom have NVLink. To assume none is harmless, because it only favours the plans that send less.</summary>
    public const long MinNvLinkBytes = 64L << 30;

    /// <summary>The seconds of one round of a collective within a host.</summary>
    public const double LinkLatency = 5e-6;

    private const double MemoryRate = 4e12, HalfRate = 650e12, Float32Rate = 50e12, FlashAttentionRate = 300e12;

    // Norms, rotary positions, activations and the loss, as a share of the products and attention.
    private const double OtherKernels = 0.3;

    // A block launches about so many kernels in each pass, and none takes less than this.
    private const double BlockKernels = 18, KernelSeconds = 4e-6;

    // Tensor-parallel ranks repeat the norms and the residual sums.
    private const double DividedShare = 0.95;

    // AdamW reads four values for each parameter, and writes three and the half-precision weight.
    private const double UpdateBytes = 30;

    private const double NewtonSchulzIterations = 5;

    private bool IsHalf => use.IsMixed || use.IsBFloat16;

    private double ElementBytes => IsHalf ? sizeof(ushort) : sizeof(float);

    private double StateBytes => ElementBytes * tokens * shape.Width;

    /// <summary>Returns the profile of a model with the embeddings, some blocks and the head.</summary>
    /// <param name="parameters">The parameters of those layers.</param>
    public ModelProfile CreateProfile(ParameterProfile[][] parameters)
    {
        TensorCollective forward = new(CollectiveKind.AllReduce, StateBytes, InBackward: false);
        TensorCollective backward = forward with { InBackward = true };
        double headWeights = shape.Encoder is null ? (double)shape.Vocabulary * shape.Width : 0;
        LayerProfile embeddings = CreateLayer(weights: 0, attention: 0, kernels: 1) with { Collectives = [forward] };
        LayerProfile block = CreateLayer(CountBlockWeights(), TimeAttention(), BlockKernels) with
        {
            Collectives = [forward, forward, backward, backward],
        };
        LayerProfile head = CreateLayer(headWeights, attention: 0, kernels: 1) with { Collectives = [backward] };
        LayerProfile[] layers = [embeddings, .. Enumerable.Repeat(block, parameters.Length - 2), head];
        return new()
        {
            Layers = [.. layers.Zip(parameters, static (layer, own) => layer with { Parameters = own })],
            IsLayered = true,
            IsOnGpu = true,
            OptimizerSeconds = UpdateBytes / MemoryRate,
            OrthogonalizationSeconds = use.UsesMuon ? 2 * NewtonSchulzIterations / HalfRate : 0,
            CopySeconds = 2 / MemoryRate,
        };
    }

    private LayerProfile CreateLayer(double weights, double attention, double kernels)
    {
        double products = 2 * weights * tokens / (IsHalf ? HalfRate : Float32Rate);
        double fixedSeconds = (kernels * KernelSeconds) + (weights * ElementBytes / MemoryRate);
        // The backward pass multiplies for the input's gradient and, unless they are frozen, for that of the weights.
        int gradients = use.Lora is null ? 2 : 1;
        return new()
        {
            Name = "",
            Forward = new(fixedSeconds, (1 + OtherKernels) * (products + attention)),
            Backward = new(gradients * fixedSeconds, (1 + OtherKernels) * ((gradients * products) + (2.5 * attention))),
            OutputBytes = (use.IsBFloat16 ? sizeof(ushort) : sizeof(float)) * tokens * shape.Width,
            BalanceCost = 1 + (2 * weights),
            DividedTime = DividedShare,
        };
    }

    // Without a context and a head, a token costs six operations for each weight.
    private double CountBlockWeights() => (shape with { Layers = 1, Context = 0, Vocabulary = 0 }).FlopsPerToken / 6;

    // The seconds of a forward pass of one sample, in the mean over the blocks.
    private double TimeAttention()
    {
        double allKeys = shape.Encoder is null ? tokens / 2 : tokens;
        double keys = shape.Windows.DefaultIfEmpty().Average(window => Math.Min(allKeys, window ?? allKeys));
        return 4.0 * shape.Heads * shape.HeadWidth * tokens * keys / (IsHalf ? FlashAttentionRate : Float32Rate);
    }
}
