using System.Collections.Concurrent;
using System.Runtime.ExceptionServices;
using System.Runtime.InteropServices;
using Skein.Core.Notices;
using Skein.Training.LibTorch.Cuda;
using TorchSharp;
using static TorchSharp.torch;

namespace Skein.Training.Kernels.Cuda;

/// <summary>
/// Lets a kernel run on a GPU only after its outputs and gradients there have matched its reference on the CPU. Otherwise the caller uses
/// the composed operators, and a note says so. Each process checks each variant once, when it is first needed. Thread-safe.
/// </summary>
internal static class KernelCheck
{
    // Relative to a tensor's largest value. One rounding to bfloat16 costs up to 0.4%, and attention has a few of them.
    private const double HalfTolerance = 2e-2, FloatTolerance = 1e-4;

    private static readonly TimeSpan Timeout = TimeSpan.FromMinutes(5);
    private static readonly ConcurrentDictionary<string, bool> Noted = new();

    /// <summary>Returns whether a variant of a kernel may run on a tensor's GPU.</summary>
    /// <exception cref="ExternalException">The GPU is full, so the check has no verdict.</exception>
    public static bool Passes<T>(Tensor onGpu, T trial) where T : struct, IKernelTrial, IEquatable<T> =>
        Verdicts<T>.All.GetOrAdd((onGpu.device_index, trial), static key => Judge(key.Device, key.Trial));

    /// <summary>Runs a trial, and returns why the kernel must not be used; null if it has matched its reference.</summary>
    /// <inheritdoc cref="Passes" path="/exception"/>
    public static string? FindProblem(int device, IKernelTrial trial)
    {
        string? problem = null;
        ExceptionDispatchInfo? failure = null;
        // The caller is in the middle of a pass. A new thread has none of its autocast, gradient mode, dispose scopes or offered labels.
        var thread = new Thread(Run) { IsBackground = true, Name = "Skein kernel check" };
        thread.Start();
        if (!thread.Join(Timeout)) return $"its check has not ended within {Timeout.TotalMinutes} minutes";
        failure?.Throw();
        return problem;

        void Run()
        {
            try
            {
                problem = Compare(new Device(DeviceType.CUDA, device), trial);
            }
            catch (Exception error)
            {
                if (DeviceOutOfMemoryException.IsCauseOf(error)) failure = ExceptionDispatchInfo.Capture(error);
                else problem = Summarize(BackwardFailure.Cause?.SourceException ?? error);
            }
        }
    }

    private static bool Judge(int device, IKernelTrial trial)
    {
        if (FindProblem(device, trial) is not { } problem) return true;
        // A missing library would otherwise be named once for each kernel.
        if (Noted.TryAdd(problem, true))
        {
            NoticeLog.Raise(
                NoticeCode.UnusedKernel,
                $"LibTorch's slower operators replace the fused kernel for {trial.Name} on cuda:{device}, and any other with this "
                + $"problem: {problem}");
        }

        return false;
    }

    // TorchScript puts its traceback before the message, and LibTorch its C++ frames after it.
    private static string Summarize(Exception error)
    {
        const string ScriptPrefix = "RuntimeError: ";
        int start = error.Message.IndexOf(ScriptPrefix, StringComparison.Ordinal);
        return error.Message[(start < 0 ? 0 : start + ScriptPrefix.Length)..].Split('\n')[0].Trim();
    }

    private static string? Compare(Device gpu, IKernelTrial trial)
    {
        CurrentGpu.Select(gpu);
        using IntraOpThreads.Limit oneThread = IntraOpThreads.Use(1);
        using DisposeScope scope = NewDisposeScope();
        using var values = new TrialValues();
        Tensor[] inputs = trial.CreateInputs(values);
        Tensor[] onGpu = Array.ConvertAll(inputs, input => Copy(input, input.dtype, gpu));
        Tensor[] onCpu = Array.ConvertAll(inputs, static input => Copy(input, input.is_floating_point() ? float32 : input.dtype, CPU));
        BackwardThread.UseCaller(onGpu[0]);

        List<(Tensor Actual, Tensor Expected)> results = [.. trial.RunKernel(onGpu).Zip(trial.RunReference(onCpu))];
        foreach ((Tensor actual, Tensor expected) in results)
        {
            if (!actual.shape.SequenceEqual(expected.shape)) return "a result has another shape than its reference";
        }

        Differentiate([.. results.Where(static result => result.Expected.requires_grad)], values);
        foreach ((Tensor actual, Tensor expected) in onGpu.Zip(onCpu).Where(static input => input.First.requires_grad))
        {
            if (actual.grad is not { } gradient) return "a gradient is missing";
            results.Add((gradient, expected.grad!));
        }

        bool hasHalfInput = Array.Exists(inputs, IsHalf);
        foreach ((Tensor actual, Tensor expected) in results)
        {
            double error = MeasureError(actual.detach(), expected.detach());
            double tolerance = hasHalfInput || IsHalf(actual) ? HalfTolerance : FloatTolerance;
            if (!(error <= tolerance)) return $"a result differs from its reference by {error:G2} of the largest value";
        }

        return null;
    }

    private static Tensor Copy(Tensor input, ScalarType type, Device device) =>
        input.detach().to(type, device, copy: true).requires_grad_(input.requires_grad);

    // Both sides get the same random gradients of their outputs.
    private static void Differentiate((Tensor Actual, Tensor Expected)[] outputs, TrialValues values)
    {
        if (outputs.Length == 0) return;
        Tensor[] directions = Array.ConvertAll(outputs, output => values.Draw(output.Actual.dtype, output.Actual.shape));
        Device gpu = outputs[0].Actual.device;
        autograd.backward([.. outputs.Select(static output => output.Actual)], [.. directions.Select(direction => direction.to(gpu))]);
        autograd.backward([.. outputs.Select(static output => output.Expected)], [.. directions.Select(static one => one.to(float32))]);
    }

    private static double MeasureError(Tensor actual, Tensor expected) =>
        ((actual.cpu().to(float32) - expected).abs().max() / expected.abs().max()).ToDouble();

    private static bool IsHalf(Tensor tensor) => tensor.dtype is ScalarType.BFloat16 or ScalarType.Float16;

    private static class Verdicts<T> where T : struct, IEquatable<T>
    {
        public static readonly ConcurrentDictionary<(int Device, T Trial), bool> All = new();
    }
}
