using System.Runtime.InteropServices;
using Microsoft.ML.OnnxRuntime;
using Skein.Core.Platform;

namespace Skein.Edge.Runtime;

/// <summary>The only place that creates ONNX Runtime sessions, so that the library never loads with its telemetry on.</summary>
internal static class Sessions
{
    private const string TelemetrySwitch = "ORT_DISABLE_TELEMETRY";

    static Sessions()
    {
        // ONNX Runtime reads the switch once, with getenv.
        if (!SystemProcesses.Current.SetNativeVariable(TelemetrySwitch, "1"))
        {
            throw new InvalidOperationException($"cannot set {TelemetrySwitch}, so ONNX Runtime is not loaded");
        }
    }

    /// <summary>Opens a model from memory.</summary>
    /// <exception cref="InvalidDataException">ONNX Runtime refuses the model.</exception>
    public static InferenceSession Open(byte[] content, string name, int threads, Action<SessionOptions>? configure = null) =>
        Create(name, threads, configure, options => new InferenceSession(content, options));

    /// <summary>Opens a model by path, which ONNX Runtime needs to find external data.</summary>
    /// <exception cref="InvalidDataException">ONNX Runtime refuses the model.</exception>
    public static InferenceSession Open(string path, int threads, Action<SessionOptions>? configure) =>
        Create(path, threads, configure, options => new InferenceSession(path, options));

    /// <summary>Returns the message of an ONNX Runtime error on one line, without its error code.</summary>
    public static string ReasonOf(OnnxRuntimeException error) =>
        error.Message[(error.Message.IndexOf("] ", StringComparison.Ordinal) + 1)..].Trim().ReplaceLineEndings(" ");

    private static InferenceSession Create(
        string name, int threads, Action<SessionOptions>? configure, Func<SessionOptions, InferenceSession> create)
    {
        ArgumentOutOfRangeException.ThrowIfNegative(threads);
        try
        {
            OrtEnv.Instance().DisableTelemetryEvents();
        }
        catch (TypeInitializationException error)
        {
            string system = RuntimeInformation.RuntimeIdentifier;
            throw new DllNotFoundException(
                $"ONNX Runtime cannot be loaded: check that the program includes the onnxruntime library for {system}; on Windows, "
                + "install the Visual C++ Redistributable", error);
        }

        using var options = new SessionOptions
        {
            // ONNX Runtime's own default ignores a container's CPU limit.
            IntraOpNumThreads = threads == 0 ? Environment.ProcessorCount : threads,
            InterOpNumThreads = 1,
            // Errors arrive as exceptions, and need not be printed as well.
            LogSeverityLevel = OrtLoggingLevel.ORT_LOGGING_LEVEL_FATAL,
        };
        options.AddSessionConfigEntry("session.intra_op.allow_spinning", "0");
        // On x64 without VNNI, the default int8 kernels saturate on weights of 8 bits, which earlier exports and other tools' files have.
        options.AddSessionConfigEntry("session.x64quantprecision", "1");
        try
        {
            configure?.Invoke(options);
        }
        catch (Exception error) when (error is OnnxRuntimeException or EntryPointNotFoundException)
        {
            string providers = string.Join(", ", OrtEnv.Instance().GetAvailableProviders());
            throw new NotSupportedException(
                $"the session of {name} cannot be configured ({error.Message.ReplaceLineEndings(" ").Trim()}). This ONNX Runtime has "
                + $"{providers}: for another execution provider, install its package and its drivers", error);
        }

        try
        {
            return create(options);
        }
        catch (OnnxRuntimeException error)
        {
            throw new InvalidDataException($"ONNX Runtime cannot load {name}: {ReasonOf(error)}", error);
        }
    }
}
