using System.Runtime.InteropServices;
using static TorchSharp.torch;

namespace Skein.Training.LibTorch.Probes;

/// <summary>
/// Tests a patch of a dependency by its effect. It runs once in a process, before a feature first relies on the patch, and in
/// <c>skein doctor</c>. A test that a feature runs must leave the random generator as it was, and compute only on the CPU. Thread-safe.
/// </summary>
internal sealed class PatchProbe
{
    private readonly Lazy<string?> failure;

    /// <param name="name">The patch's name in docs/reference/security.md.</param>
    /// <param name="test">Throws if the patch does not work. It has a dispose scope, and autograd records its operators.</param>
    public PatchProbe(string name, Action test)
    {
        Name = name;
        failure = new(() => FindFailure(test));
    }

    public string Name { get; }

    /// <summary>What has gone wrong, as a clause; null if the patch works.</summary>
    public string? Failure => failure.Value;

    public bool Passes => Failure is null;

    /// <summary>Fails the running test unless a condition holds.</summary>
    public static void Expect(bool condition, string otherwise)
    {
        if (!condition) throw new NotSupportedException(otherwise);
    }

    /// <summary>Returns the message of the error that LibTorch reports for an action; null if it succeeds.</summary>
    public static string? FindError(Action action)
    {
        try
        {
            action();
            return null;
        }
        catch (ExternalException error)
        {
            return error.Message;
        }
    }

    /// <param name="feature">The subject of the refusal, such as <c>ZeRO stage 3</c>.</param>
    /// <exception cref="NotSupportedException">The patch does not work.</exception>
    public void Require(string feature)
    {
        if (Passes) return;
        throw new NotSupportedException(
            $"{feature} needs the patch '{Name}', which does not work with this build of LibTorch {NativeLibTorch.Status.Version} "
            + $"({Failure}): use LibTorch {LibTorchPackage.Version} from NuGet or pytorch.org");
    }

    private static string? FindFailure(Action test)
    {
        using TorchSharp.DisposeScope scope = NewDisposeScope();
        using IDisposable normalMode = inference_mode(false);
        try
        {
            test();
            return null;
        }
        catch (Exception error) when (error is NotSupportedException or InvalidOperationException or ExternalException or IOException)
        {
            // The following lines of LibTorch's errors are C++ frames.
            return error.Message.Trim().Split('\n')[0];
        }
    }
}
