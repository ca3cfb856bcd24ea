using System.Runtime.CompilerServices;
using Skein.Training.Kernels.Attention;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Kernels.Products;

/// <summary>
/// Chooses between MKL and <see cref="OneDnnMatmul"/> for a program's own model. During a training iteration, oneDNN is on whenever the
/// matrix products so far are large enough on average, so the backward pass follows the whole forward pass. Thread-safe.
/// </summary>
/// <remarks>
/// Only the shapes of the current iteration count, so a resumed run chooses like an uninterrupted one. Linear layers report their own rows.
/// LibTorch's attention and recurrent layers often run without hooks, and are assumed to get the rows of the first layer that reports.
/// </remarks>
internal sealed class ProductWatch
{
    /// <summary>The name of this choice in a run's summary.</summary>
    public const string Name = "onednn";

    private static readonly ConditionalWeakTable<nn.Module, ProductWatch> OfModels = [];

    private readonly Lock gate = new();
    private readonly OneDnnMatmul.Switch oneDnn;
    private readonly long[] attentionWeights;
    private readonly long[] recurrentWeights;
    private readonly bool callsAttention;
    private int openScopes;
    private bool hasCountedNativeLayers;
    private double gain;
    private bool isOn;

    /// <summary>Hooks a model for its lifetime.</summary>
    internal ProductWatch(nn.Module model, OneDnnMatmul.Switch oneDnn)
    {
        this.oneDnn = oneDnn;
        nn.Module[] modules = [.. ModuleTree.All(model).Select(ModuleTree.Unwrap)];
        attentionWeights = ListMatrixSizes(modules.Where(IsNativeAttention));
        // An LSTM always runs in a kernel of oneDNN.
        recurrentWeights = ListMatrixSizes(modules.Where(static module => module is RNN or GRU or RNNCell or GRUCell or LSTMCell));
        callsAttention = modules.DistinctBy(static module => module.GetType()).Any(CallsAttention);
        foreach (Linear layer in modules.OfType<Linear>())
        {
            layer.register_forward_pre_hook((_, input) => Count(input, featureDims: 1, layer.in_features * layer.out_features));
        }

        foreach (Embedding layer in modules.OfType<Embedding>())
        {
            layer.register_forward_pre_hook((_, input) => Count(input, featureDims: 0, weights: 0));
        }
    }

    /// <summary>Whether oneDNN has been chosen in any iteration.</summary>
    public bool HasChosenOneDnn { get; private set; }

    /// <summary>Returns a model's watch; null if this process is no launched rank, or cannot gain from oneDNN.</summary>
    public static ProductWatch? For(nn.Module model) => ProcessTuning.IsLaunched && OneDnnMatmul.OfProcess is { } oneDnn
        ? OfModels.GetOrAdd(model, static (watched, found) => new ProductWatch(watched, found), oneDnn)
        : null;

    /// <summary>Begins an iteration, which may be inside another.</summary>
    public Scope Begin()
    {
        Reset(scopes: 1);
        return new Scope(this);
    }

    /// <summary>Ends an iteration whose scope the caller has not kept.</summary>
    public void End() => Reset(scopes: -1);

    private static bool IsNativeAttention(nn.Module module) =>
        module is MultiheadAttention or Transformer or TransformerEncoder or TransformerDecoder
            or TransformerEncoderLayer or TransformerDecoderLayer;

    private static bool CallsAttention(nn.Module module) =>
        ModuleCode.OfAllMethods(module).Members.Any(static member => member.Name == nameof(nn.functional.scaled_dot_product_attention));

    // Flash attention on small blocks makes thousands of them.
    private static bool HasTinyProducts(int tokens) =>
        !(AttentionKernel.IsRegistered ? CausalAttention.HasLargeProducts(tokens) : CausalAttention.HasLargeFlashBlocks(tokens));

    private static long[] ListMatrixSizes(IEnumerable<nn.Module> modules) =>
        [.. from module in modules from weights in module.parameters() where weights.dim() == 2 select weights.numel()];

    private void Reset(int scopes)
    {
        lock (gate)
        {
            openScopes += scopes;
            hasCountedNativeLayers = false;
            gain = 0;
            Apply();
        }
    }

    private Tensor Count(Tensor input, int featureDims, long weights)
    {
        if (openScopes == 0 || input.device_type != DeviceType.CPU || !is_grad_enabled()) return input;
        int rowDims = (int)input.dim() - featureDims;
        long rows = 1;
        for (int dim = 0; dim < rowDims; dim++) rows *= input.size(dim);
        long tokens = rowDims > 1 ? input.size(rowDims - 1) : 1;
        lock (gate)
        {
            if (weights > 0) gain += OneDnnMatmul.EstimateGain(rows, weights);
            if (!hasCountedNativeLayers && rows > 0) CountNativeLayers(rows, tokens);
            if (callsAttention && rowDims > 1 && HasTinyProducts((int)tokens)) gain = double.NegativeInfinity;
            Apply();
        }

        return input;
    }

    private void CountNativeLayers(long rows, long tokens)
    {
        hasCountedNativeLayers = true;
        foreach (long weights in attentionWeights) gain += OneDnnMatmul.EstimateGain(rows, weights);
        // A recurrent layer multiplies once for each time step. Either dimension may be the time, so the longer one is assumed to be.
        long steps = tokens == 1 ? 1 : Math.Max(tokens, rows / tokens);
        foreach (long weights in recurrentWeights) gain += steps * OneDnnMatmul.EstimateGain(rows / steps, weights);
    }

    private void Apply()
    {
        bool gains = gain > 0 && openScopes > 0;
        if (gains == isOn) return;
        isOn = gains;
        HasChosenOneDnn |= isOn;
        oneDnn.Count(isOn ? 1 : -1);
    }

    /// <summary>The time of an iteration.</summary>
    internal readonly struct Scope(ProductWatch owner) : IDisposable
    {
        public void Dispose() => owner.End();
    }
}
