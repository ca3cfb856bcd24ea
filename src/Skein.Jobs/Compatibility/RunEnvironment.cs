using System.ComponentModel;
using System.Runtime.InteropServices;
using Skein.Training;
using Skein.Training.LibTorch;
using static TorchSharp.torch;

namespace Skein.Jobs;

/// <summary>The settings and the machine of a run, for programs that create a <see cref="RunEvents"/> themselves.</summary>
[EditorBrowsable(EditorBrowsableState.Never)]
public abstract record RunEnvironment
{
    /// <summary>The command-line arguments.</summary>
    public IReadOnlyList<string> Command { get; } = ThisCommand.Read().Arguments[ThisCommand.HostArguments..];

    /// <summary>Skein's version.</summary>
    public string? SkeinVersion { get; } = typeof(Trainer).Assembly.GetName().Version?.ToString(3);

    /// <summary>LibTorch's version.</summary>
    public string? LibtorchVersion => field ??= NativeLibTorch.Status.Version;

    /// <summary>The .NET runtime.</summary>
    public string Runtime { get; } = RuntimeInformation.FrameworkDescription;

    /// <summary>The operating system.</summary>
    public string OperatingSystem { get; } = RuntimeInformation.OSDescription;

    /// <summary>The number of CPUs.</summary>
    public int ProcessorCount { get; } = Environment.ProcessorCount;

    /// <summary>LibTorch's thread count.</summary>
    public int? ThreadsPerWorker => field ??= get_num_threads();
}
