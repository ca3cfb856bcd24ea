using Skein.Core.Numerics;
using Skein.Training.Kernels.Products;
using TorchSharp;
using TorchSharp.Modules;
using static TorchSharp.torch;

namespace Skein.Training.Adapters;

/// <summary>
/// The low-rank update of one linear layer: <see cref="Scale"/> · B A x is added to the layer's output. It is the layer's child module
/// <c>lora</c>, so its parameters are named <c>LAYER.lora.A</c> and <c>LAYER.lora.B</c>.
/// </summary>
internal sealed class LoraAdapter : nn.Module<Tensor, Tensor>, ILowRankUpdate
{
    internal const string Child = "lora";

    // The adapter whose update this thread's current call of a layer has added already.
    [ThreadStatic]
    private static LoraAdapter? handedOver;

    private readonly Linear layer;
    private readonly Action unhook;

    /// <summary>Attaches an adapter to a layer. B starts at zero, so the layer's output is unchanged at first.</summary>
    internal LoraAdapter(Linear layer, LoraOptions options, SplitMix64 random)
        : base(nameof(LoraAdapter))
    {
        this.layer = layer;
        (Rank, Alpha, Dropout) = (options.Rank, options.Alpha ?? 2 * options.Rank, options.Dropout);
        using DisposeScope scope = NewDisposeScope();
        ScalarType type = layer.weight.dtype == ScalarType.Float64 ? float64 : float32;
        Device device = layer.weight.device_type == DeviceType.META ? CPU : layer.weight.device;
        // The distribution of a new linear layer's weight, as in peft.
        var values = new double[Rank * layer.in_features];
        for (int i = 0; i < values.Length; i++) values[i] = ((2 * random.NextDouble()) - 1) / Math.Sqrt(layer.in_features);
        A = (Parameter)new Parameter(tensor(values, [Rank, layer.in_features]).to(type, device, copy: true)).DetachFromDisposeScope();
        B = (Parameter)new Parameter(zeros([layer.out_features, Rank], type, device)).DetachFromDisposeScope();
        register_parameter(nameof(A), A);
        register_parameter(nameof(B), B);
        train(layer.training);

        // Linear is sealed and often held in a field of that type, so it cannot be replaced by a wrapper.
        layer.register_module(Child, this);
        unhook = layer.register_forward_pre_hook(_ => BeforeLayer()).remove;
        unhook += layer.register_forward_hook((_, input, output) => AfterLayer(input, output)).remove;
    }

    /// <summary>The down projection, [rank, inputs]: peft's <c>lora_A.weight</c>. Float32 for a half-precision layer too.</summary>
    public Parameter A { get; }

    /// <summary>The up projection, [outputs, rank]: peft's <c>lora_B.weight</c>.</summary>
    public Parameter B { get; }

    /// <inheritdoc cref="LoraOptions.Rank"/>
    public int Rank { get; }

    /// <summary>peft's <c>lora_alpha</c>.</summary>
    public double Alpha { get; }

    /// <inheritdoc cref="LoraOptions.Dropout"/>
    public double Dropout { get; }

    /// <summary>The factor of the update: alpha / rank.</summary>
    public double Scale => Alpha / Rank;

    /// <summary>The layer's own weight.</summary>
    internal Parameter Weight => layer.weight;

    /// <summary>Whether the layer has run together with this adapter.</summary>
    internal bool WasCalled { get; private set; }

    /// <summary>Whether the frozen weight requires a gradient outside the layer's calls, so that any other use of it leaves one.</summary>
    internal bool IsProbing
    {
        get;
        set => Weight.requires_grad = field = value;
    }

    /// <summary>Returns the update for the layer's input: […, inputs] to […, outputs].</summary>
    public override Tensor forward(Tensor input)
    {
        using DisposeScope scope = NewDisposeScope();
        (Tensor down, Tensor up) = (ForProduct(A, input), ForProduct(B, input));
        if (input.dtype != down.dtype && !Autocast.IsOn) input = input.to(down.dtype);
        if (Dropout > 0) input = nn.functional.dropout(input, Dropout, training);
        // Scaled where it is narrowest.
        return nn.functional.linear(nn.functional.linear(input, down) * Scale, up).MoveToOuterDisposeScope();
    }

    /// <inheritdoc/>
    public bool TryHandOver()
    {
        // Dropout needs a tensor of its own, and the hooks of a sharded adapter must gather its weights.
        if ((Dropout > 0 && training) || LayerHooks.CountOutputHooks(this) > 0) return false;
        handedOver = this;
        return true;
    }

    /// <summary>Rounds a weight for a bfloat16 input on a GPU, as autocast would, so that their product uses tensor cores.</summary>
    internal static Tensor ForProduct(Tensor weight, Tensor input) =>
        input is { dtype: ScalarType.BFloat16, device_type: DeviceType.CUDA } ? weight.to(input.dtype) : weight;

    /// <summary>Returns weight + scale · B A in the weight's type, for values of this adapter.</summary>
    internal Tensor Merged(Tensor weight, Tensor a, Tensor b)
    {
        using DisposeScope scope = NewDisposeScope();
        using var noGradient = no_grad();
        Tensor update = b.to(weight.device).mm(a.to(weight.device)).mul_(Scale);
        return update.add_(weight).to(weight.dtype).MoveToOuterDisposeScope();
    }

    /// <summary>Removes this adapter from its layer, and frees it.</summary>
    internal void Remove()
    {
        unhook();
        layer.register_module(Child, null!);
        Dispose();
    }

    /// <summary>Does nothing: the default would register the adapted layer as a child of its own adapter.</summary>
    protected override void RegisterComponents() { }

    private void BeforeLayer()
    {
        handedOver = null;
        if (IsProbing) Weight.requires_grad = false;
    }

    private Tensor AfterLayer(Tensor input, Tensor output)
    {
        WasCalled = true;
        if (IsProbing) Weight.requires_grad = true;
        if (handedOver == this)
        {
            handedOver = null;
            return output;
        }

        using DisposeScope scope = NewDisposeScope();
        Tensor update = call(input);
        return (output + (update.dtype == output.dtype ? update : update.to(output.dtype))).MoveToOuterDisposeScope();
    }
}
