using System.Runtime.ExceptionServices;
using System.Runtime.InteropServices;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.LibTorch.Cuda;

/// <summary>
/// The autocast of LSTMs, GRUs and RNNs on a GPU. LibTorch's own converts them to float16 even if bfloat16 was asked for, and their
/// gradients would then underflow without a loss scale. Here they stay in float32 instead, because cuDNN before 9.13 has no bfloat16.
/// </summary>
/// <remarks>
/// LibTorch composes these operators of others, so their dispatch key <c>AutocastCUDA</c> is free. The kernel stays registered, but only a
/// thread under autocast reaches it. <see cref="BeginCall"/> leads a call in float32 there too, for the other benefits of
/// <see cref="RecurrentCall"/>. A kernel cannot throw, so after an error it returns undefined tensors, which no operator accepts.
/// </remarks>
internal static unsafe class RecurrentKernel
{
    // Holds the delegates that LibTorch calls.
    private static readonly Lazy<Kernel[]> Registered = new(RegisterAll);

    // The setting that BeginCall has replaced; null outside such a call.
    [ThreadStatic]
    private static Autocast.Setting? replaced;

    [ThreadStatic]
    private static bool areWeightsMoved;

    [ThreadStatic]
    private static ExceptionDispatchInfo? failure;

    private delegate void Kernel(ulong* stack, ulong inputs, ulong outputs);

    /// <summary>Registers the kernel, once, if there is a GPU.</summary>
    public static void Register() => _ = Registered.Value;

    /// <summary>Makes a layer's call on this thread reach the kernel.</summary>
    /// <param name="isMoved">Whether the layer's weights have left cuDNN's buffer.</param>
    public static void BeginCall(bool isMoved)
    {
        areWeightsMoved = isMoved;
        var setting = Autocast.Setting.Read(DeviceType.CUDA);
        if (setting.IsEnabled) return;
        replaced = setting;
        new Autocast.Setting(IsEnabled: true, float32).Write(DeviceType.CUDA);
    }

    /// <summary>Ends <see cref="BeginCall"/>, and throws the call's error.</summary>
    public static void EndCall()
    {
        areWeightsMoved = false;
        replaced?.Write(DeviceType.CUDA);
        replaced = null;
        ThrowIfFailed();
    }

    /// <summary>Throws the error of this thread's latest call, once.</summary>
    public static void ThrowIfFailed()
    {
        ExceptionDispatchInfo? error = failure;
        failure = null;
        error?.Throw();
    }

    private static Kernel[] RegisterAll()
    {
        if (!cuda.is_available()) return [];
        var library = new OperatorKernels("AutocastCUDA");
        return [.. from cell in RecurrentCall.Cells.Index() from isPacked in (bool[])[false, true] select Add(cell.Index, isPacked)];

        Kernel Add(int mode, bool isPacked)
        {
            Kernel kernel = (stack, _, outputs) => Run(stack, (int)outputs, mode, isPacked);
            string name = $"{RecurrentCall.Cells[mode]}.{(isPacked ? "data" : "input")}";
            library.Add(name, (delegate* unmanaged<ulong*, ulong, ulong, void>)Marshal.GetFunctionPointerForDelegate(kernel));
            return kernel;
        }
    }

    private static void Run(ulong* stack, int outputs, int mode, bool isPacked)
    {
        using DisposeScope scope = NewDisposeScope();
        var setting = Autocast.Setting.Read(DeviceType.CUDA);
        (setting with { IsEnabled = false }).Write(DeviceType.CUDA);
        try
        {
            RecurrentCall call = ReadCall(stack, mode, isPacked, hasCellState: outputs == 3);
            Tensor[] results = call.Run(ChooseType(setting.Type, call), areWeightsMoved);
            for (int i = 0; i < outputs; i++) stack[i] = OperatorKernels.CreateHandle(results[i]);
        }
        catch (Exception error)
        {
            failure ??= ExceptionDispatchInfo.Capture(error);
            for (int i = 0; i < outputs; i++) stack[i] = OperatorKernels.CreateUndefined();
        }

        setting.Write(DeviceType.CUDA);
    }

    // Autocast leaves float64 alone, and the float32 of BeginCall stands for no autocast.
    private static ScalarType ChooseType(ScalarType autocast, RecurrentCall call)
    {
        ScalarType ofWeights = call.Weights[0].dtype;
        if (autocast == float32 || ofWeights == float64) return ofWeights;
        return autocast == float16 ? float16 : float32;
    }

    // lstm.input(input, hx, params, has_biases, num_layers, dropout, train, bidirectional, batch_first). The overload "data" has
    // batch_sizes after the input, and no batch_first.
    private static RecurrentCall ReadCall(ulong* stack, int mode, bool isPacked, bool hasCellState)
    {
        ulong* rest = stack + (isPacked ? 2 : 1);
        return new RecurrentCall
        {
            Mode = mode,
            Input = OperatorKernels.Own(stack[0]),
            BatchSizes = isPacked ? OperatorKernels.Own(stack[1]) : null,
            States = hasCellState ? OperatorKernels.OwnList(rest[0]) : [OperatorKernels.Own(rest[0])],
            Weights = OperatorKernels.OwnList(rest[1]),
            HasBiases = (byte)rest[2] != 0,
            Layers = (int)rest[3],
            Dropout = BitConverter.UInt64BitsToDouble(rest[4]),
            IsTraining = (byte)rest[5] != 0,
            IsBidirectional = (byte)rest[6] != 0,
            IsBatchFirst = !isPacked && (byte)rest[7] != 0,
        };
    }
}
