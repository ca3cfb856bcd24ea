using Skein.Training.LibTorch.Probes;

namespace Skein.Export.Capture;

/// <summary>The probes of the patches with which a network is captured.</summary>
internal static class CaptureProbes
{
    public static PatchProbe Tracer { get; } = new("tracer", JitTracer.Probe);

    public static PatchProbe Matmul { get; } = new("matmul-guard", MatmulGuard.Probe);

    /// <exception cref="NotSupportedException">Networks cannot be exported on this system, or with this build of LibTorch.</exception>
    public static void Require()
    {
        const string feature = "exporting a network";
        JitTracer.EnsureAvailable();
        Tracer.Require(feature);
        Matmul.Require(feature);
    }
}
