using Skein.Training.LibTorch;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training;

/// <summary>
/// A scope in which this thread runs matrix products and convolutions in half precision, like <c>torch.autocast</c>. Parameters keep their
/// type. Run the forward pass and the loss inside it, and the backward pass outside. A <see cref="Trainer{TBatch}"/> does this itself; see
/// <see cref="Trainer{TBatch}.MixedPrecision"/>.
/// </summary>
public sealed unsafe class Autocast : IDisposable
{
    [ThreadStatic]
    private static Autocast? current;

    private readonly Autocast? outer = current;
    private readonly (bool IsEnabled, ScalarType Type, bool Caches) before;
    private bool isDisposed;

    /// <summary>Enables autocast on this thread until the scope is disposed.</summary>
    /// <param name="type">BFloat16 or Float16.</param>
    /// <param name="device">The kind of device whose operators are cast.</param>
    /// <exception cref="NotSupportedException">This build of LibTorch does not export autocast.</exception>
    public Autocast(ScalarType type, DeviceType device = DeviceType.CPU)
    {
        if (type is not (ScalarType.BFloat16 or ScalarType.Float16))
        {
            throw new ArgumentOutOfRangeException(nameof(type), type, "autocast computes in BFloat16 or Float16");
        }

        (Type, Device) = (type, device);
        Exports native = Exports.Instance.Value;
        before = (native.IsEnabled((int)device) != 0, (ScalarType)native.TypeOf((int)device), native.IsCaching() != 0);
        // A cached copy of a weight would outlive its ZeRO shard, and would have no graph if it was first made without gradients.
        Set(true, type, caches: false);
        current = this;
    }

    /// <summary>The innermost open scope of this thread; null if there is none.</summary>
    internal static Autocast? Current => current;

    internal static bool IsOn => current is not null;

    internal ScalarType Type { get; }

    internal DeviceType Device { get; }

    /// <summary>Restores the thread's previous setting.</summary>
    public void Dispose()
    {
        if (isDisposed) return;
        (isDisposed, current) = (true, outer);
        Set(before.IsEnabled, before.Type, before.Caches);
    }

    /// <exception cref="NotSupportedException">This build of LibTorch does not export autocast.</exception>
    internal static void Probe() => _ = Exports.Instance.Value;

    /// <summary>Turns this scope off until the result is disposed.</summary>
    internal IDisposable Suspend()
    {
        Set(false, Type, caches: false);
        return new Core.OnDispose(() => Set(true, Type, caches: false));
    }

    private void Set(bool isEnabled, ScalarType type, bool caches)
    {
        Exports.Instance.Value.SetCaching(caches ? 1 : 0);
        Exports.Instance.Value.SetType((int)Device, (int)type);
        Exports.Instance.Value.SetEnabled((int)Device, isEnabled ? 1 : 0);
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
