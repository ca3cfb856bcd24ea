using Skein.Training.LibTorch.Cuda;
using Skein.Training.LibTorch.Platforms;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// A scope in which this thread runs matrix products and convolutions in half precision, like <c>torch.autocast</c>. Parameters keep their
/// type. Run the forward pass and the loss inside it, and the backward pass outside. A <see cref="Trainer{TBatch}"/> does this itself; see
/// <see cref="Trainer{TBatch}.MixedPrecision"/>.
/// </summary>
/// <remarks>Under BFloat16, an LSTM, GRU or RNN on a GPU computes in float32, whereas PyTorch would convert it to float16.</remarks>
public sealed unsafe class Autocast : IDisposable
{
    [ThreadStatic]
    private static Autocast? current;

    private readonly Autocast? outer = current;
    private readonly int thread = Environment.CurrentManagedThreadId;
    private readonly Setting? cpuBefore, cudaBefore;
    private readonly bool cachedBefore;
    private bool isCasting;
    private bool isDisposed;

    /// <summary>Enables autocast on this thread until the scope is disposed, whether the model is on the CPU or on a GPU.</summary>
    /// <param name="type">BFloat16 or Float16.</param>
    /// <exception cref="NotSupportedException">This build of LibTorch does not export autocast.</exception>
    public Autocast(ScalarType type) : this(type, castsCpu: true, castsCuda: true) { }

    /// <summary>Enables autocast for one kind of device on this thread, until the scope is disposed.</summary>
    /// <param name="type">BFloat16 or Float16.</param>
    /// <param name="device">The kind of device whose operators are cast: CPU or CUDA.</param>
    /// <exception cref="NotSupportedException">The device is another one, or this build of LibTorch does not export autocast.</exception>
    public Autocast(ScalarType type, DeviceType device = DeviceType.CPU)
        : this(type, castsCpu: CheckSupported(device) == DeviceType.CPU, castsCuda: device == DeviceType.CUDA) { }

    private Autocast(ScalarType type, bool castsCpu, bool castsCuda)
    {
        if (type is not (ScalarType.BFloat16 or ScalarType.Float16))
        {
            throw new ArgumentOutOfRangeException(nameof(type), type, "autocast computes in BFloat16 or Float16");
        }

        Type = type;
        if (castsCpu) cpuBefore = Setting.Read(DeviceType.CPU);
        if (castsCuda) cudaBefore = Setting.Read(DeviceType.CUDA);
        if (castsCuda) RecurrentKernel.Register();
        cachedBefore = Exports.Instance.Value.IsCaching() != 0;
        SetEnabled(true);
        current = this;
    }

    /// <summary>The innermost open scope of this thread; null if there is none.</summary>
    internal static Autocast? Current => current;

    /// <summary>Whether scopes in this asynchronous flow cast nothing, as under <c>skein launch --check</c>.</summary>
    internal static AsyncLocal<bool> IsForcedOff { get; } = new();

    internal static bool IsOn => current is not null;

    /// <summary>The type to which this thread's operators on a GPU are cast now; null if none, as in a suspended scope.</summary>
    internal static ScalarType? TypeOnGpu => IsOn && Setting.Read(DeviceType.CUDA) is { IsEnabled: true } setting ? setting.Type : null;

    internal ScalarType Type { get; }

    /// <summary>Restores the thread's previous setting.</summary>
    /// <exception cref="InvalidOperationException">The scope began on another thread, as happens after an <c>await</c>.</exception>
    public void Dispose()
    {
        End();
        RecurrentKernel.ThrowIfFailed();
    }

    /// <summary>Like <see cref="Dispose"/>, but leaves the error of a recurrent layer for the caller to throw later.</summary>
    internal void End()
    {
        if (isDisposed) return;
        CheckSameThread();
        isDisposed = true;
        current = outer;
        Exports.Instance.Value.SetCaching(cachedBefore ? 1 : 0);
        cpuBefore?.Write(DeviceType.CPU);
        cudaBefore?.Write(DeviceType.CUDA);
    }

    /// <exception cref="NotSupportedException">This build of LibTorch does not export autocast.</exception>
    internal static void Probe() => _ = Exports.Instance.Value;

    /// <summary>Returns whether a cast that this thread is making is one of autocast, which turns itself off for that time.</summary>
    internal static bool IsCastingOperand(DeviceType device, ScalarType type)
    {
        if (current is not { isCasting: true } scope || scope.Type != type) return false;
        bool coversDevice = (device == DeviceType.CUDA ? scope.cudaBefore : scope.cpuBefore) is not null;
        return coversDevice && !Setting.Read(device).IsEnabled;
    }

    /// <summary>Opens a new scope with this scope's type and devices.</summary>
    internal Autocast Reopen() => new(Type, castsCpu: cpuBefore is not null, castsCuda: cudaBefore is not null);

    /// <summary>Turns this scope off until the result is disposed.</summary>
    internal IDisposable Suspend()
    {
        SetEnabled(false);
        return new Core.OnDispose(() => SetEnabled(true));
    }

    private static DeviceType CheckSupported(DeviceType device) => device is DeviceType.CPU or DeviceType.CUDA
        ? device
        : throw new NotSupportedException($"autocast was asked for the device {device}, but Skein supports only CPU and CUDA");

    // LibTorch keeps the setting for each thread, so the code after a change of threads has run in float32.
    private void CheckSameThread()
    {
        if (thread == Environment.CurrentManagedThreadId) return;
        throw new InvalidOperationException(
            "an Autocast scope ended on another thread than it began on, so part of it ran without autocast: move the await out of the "
            + "scope");
    }

    private void SetEnabled(bool isEnabled)
    {
        // A cached copy of a weight would outlive its ZeRO shard, and would have no graph if it was first made without gradients.
        Exports.Instance.Value.SetCaching(0);
        isCasting = isEnabled && !IsForcedOff.Value;
        var setting = new Setting(isCasting, Type);
        if (cpuBefore is not null) setting.Write(DeviceType.CPU);
        if (cudaBefore is not null) setting.Write(DeviceType.CUDA);
    }

    /// <summary>LibTorch's autocast state for one kind of device, on this thread.</summary>
    internal readonly record struct Setting(bool IsEnabled, ScalarType Type)
    {
        public static Setting Read(DeviceType device)
        {
            Exports native = Exports.Instance.Value;
            return new Setting(native.IsEnabled((int)device) != 0, (ScalarType)native.TypeOf((int)device));
        }

        public void Write(DeviceType device)
        {
            Exports.Instance.Value.SetType((int)device, (int)Type);
            Exports.Instance.Value.SetEnabled((int)device, IsEnabled ? 1 : 0);
        }
    }

    /// <summary>The functions of <c>at::autocast</c>, which TorchSharp does not wrap.</summary>
    private sealed class Exports
    {
        public static readonly Lazy<Exports> Instance = new(static () => new Exports());

        public readonly delegate* unmanaged<int, byte> IsEnabled = (delegate* unmanaged<int, byte>)Find(
            "is_autocast_enabled", "N3c1010DeviceTypeE", "_NW4DeviceType@c10@@@Z");

        public readonly delegate* unmanaged<int, int, void> SetEnabled = (delegate* unmanaged<int, int, void>)Find(
            "set_autocast_enabled", "N3c1010DeviceTypeEb", "XW4DeviceType@c10@@_N@Z");

        public readonly delegate* unmanaged<int, sbyte> TypeOf = (delegate* unmanaged<int, sbyte>)Find(
            "get_autocast_dtype", "N3c1010DeviceTypeE", "?AW4ScalarType@c10@@W4DeviceType@4@@Z");

        public readonly delegate* unmanaged<int, int, void> SetType = (delegate* unmanaged<int, int, void>)Find(
            "set_autocast_dtype", "N3c1010DeviceTypeENS1_10ScalarTypeE", "XW4DeviceType@c10@@W4ScalarType@4@@Z");

        public readonly delegate* unmanaged<byte> IsCaching = (delegate* unmanaged<byte>)Find("is_autocast_cache_enabled", "v", "_NXZ");

        public readonly delegate* unmanaged<int, void> SetCaching =
            (delegate* unmanaged<int, void>)Find("set_autocast_cache_enabled", "b", "X_N@Z");

        private static nint Find(string name, string itaniumSignature, string msvcSignature)
        {
            NativeLibTorch.Load();
            var symbol = new NativeSymbol(
                $"_ZN2at8autocast{name.Length}{name}E{itaniumSignature}", $"?{name}@autocast@at@@YA{msvcSignature}");
            return NativeLibTorch.FindExport(symbol) is not 0 and var function
                ? function
                : throw new NotSupportedException(
                    $"mixed precision needs at::autocast::{name}, which this LibTorch lacks: train in float32");
        }
    }
}
