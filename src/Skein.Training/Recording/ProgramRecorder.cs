using System.Collections.Concurrent;
using Microsoft.Extensions.Logging;
using Skein.Collectives.Rendezvous;
using Skein.Core.Platform;
using Skein.Core.Runs;
using Skein.Training.Callbacks;
using static TorchSharp.torch;

namespace Skein.Training.Recording;

/// <summary>
/// Records the fits of a program that was launched with a run directory, one after another, as one run. A fit that starts while another is
/// running is not recorded. A failure to write is reported once and never ends the training.
/// </summary>
/// <remarks>A metrics file, <c>config.json</c>, <c>summary.json</c> or model that the program writes itself is not replaced.</remarks>
/// <param name="directory">The run directory.</param>
/// <param name="place">The process's launch rank and world size.</param>
internal sealed class ProgramRecorder(string directory, ProcessGroupOptions place) : IStepReporter, IDisposable
{
    // By rank, because a process may run several ranks on threads.
    private static readonly ConcurrentDictionary<int, ProgramRecorder> OfRanks = [];

    private static readonly Lazy<(string Directory, ProcessGroupOptions Place)?> Launch = new(ReadLaunch);

    private readonly Lock gate = new();
    private readonly RunWriter run = new(directory);
    private readonly RunSteps steps = new();
    private RunRecorder? recorder;
    private SharedMetricsFile? metrics;
    private TensorBoardWriter? events;
    private ProgramResults? results;
    private FitContext? current;
    private Func<long> bytesSent = static () => 0;
    private WeakReference<nn.Module>? model;
    private bool hasWarned;

    /// <summary>Returns the process's recorder for a fit; null without a run directory.</summary>
    public static ProgramRecorder? For(FitContext fit) => Launch.Value is var (directory, place)
        ? OfRanks.GetOrAdd(RankOf(fit, place), _ => new ProgramRecorder(directory, place))
        : null;

    /// <summary>Records an evaluation outside a fit, if the model is the one that was last trained.</summary>
    public static void Evaluated(nn.Module model, EvaluationReport report)
    {
        foreach (ProgramRecorder recorder in OfRanks.Values) recorder.AddEvaluation(model, report);
    }

    public void OnFitStart(FitContext fit)
    {
        lock (gate)
        {
            if (current is not null) return;
            (current, model) = (fit, new(fit.Model));
            Try(fit, 0, static (self, fit, _) => self.Begin(fit));
        }
    }

    public void OnStepStart(FitContext fit) => Try(fit, 0, static (self, fit, _) => self.recorder?.OnStepStart(fit));

    public void OnStepEnd(FitContext fit, StepInfo info) => Try(fit, info, static (self, fit, info) => self.recorder?.OnStepEnd(fit, info));

    public void OnEvaluation(FitContext fit, EvaluationInfo evaluation) =>
        Try(fit, evaluation, static (self, fit, evaluation) => self.recorder?.OnEvaluation(fit, evaluation));

    public void OnStepBoundary(FitContext fit) => Try(fit, 0, static (self, _, _) => self.metrics?.Release());

    public void OnFitEnd(FitContext fit, TrainingReport report)
    {
        GatherModel(fit, report);
        bool isCancelled = report.End == FitEnd.Cancellation;
        Try(fit, report, static (self, fit, report) => self.recorder?.OnFitEnd(fit, report));
        if (isCancelled) Try(fit, 0, static (self, fit, _) => self.NoteCheckpoint(fit));
        else Try(fit, report, static (self, fit, report) => self.results?.Finish(fit, report, self.steps.Offset));
        End(fit, isCancelled);
    }

    public void OnFitInterrupted(FitContext fit, Exception? exception)
    {
        Try(fit, exception, static (self, fit, exception) => self.recorder?.OnFitInterrupted(fit, exception));
        End(fit, isInterrupted: true);
    }

    public void AddEvaluation(nn.Module evaluated, EvaluationReport report)
    {
        lock (gate)
        {
            if (model?.TryGetTarget(out nn.Module? trained) != true || !ReferenceEquals(trained, evaluated)) return;
            Try(current!, (evaluated, report), static (self, _, done) =>
            {
                self.recorder?.AddEvaluation(done.report);
                self.results?.Add(done.evaluated, done.report);
            });
        }
    }

    /// <summary>Writes the files that were postponed, and closes the others.</summary>
    public void Dispose()
    {
        lock (gate)
        {
            Try(current!, 0, static (self, _, _) => self.Close());
            run.Dispose();
        }
    }

    private static (string, ProcessGroupOptions)? ReadLaunch()
    {
        if (RunFiles.LauncherDirectory is not { } directory) return null;
        try
        {
            ProcessGroupOptions place = LauncherEnvironment.Read();
            AppDomain.CurrentDomain.ProcessExit += static (_, _) => OfRanks.Values.ToList().ForEach(static one => one.Dispose());
            return (directory, place);
        }
        catch (Exception error) when (error is SkeinException or ArgumentException or FormatException)
        {
            LauncherEnvironment.CreateLogger().LogWarning("cannot record the run in {Directory}: {Message}", directory, error.Message);
            return null;
        }
    }

    // Ranks on threads, and workers that join a parameter server, have no launch rank of their own.
    private static int RankOf(FitContext fit, ProcessGroupOptions place) =>
        place is { WorldSize: 1, Elastic: null } && fit.Generation is null ? fit.Strategy.Rank : place.Rank;

    private static Func<long> BytesSentBy(Strategy strategy)
    {
        ProcessGroup[] groups = [.. strategy.Others.Groups];
        Func<long> own = strategy switch
        {
            GossipPush push => () => push.BytesSent,
            ParameterServerStrategy servers => () => servers.BytesSent,
            _ => static () => 0,
        };
        return () =>
        {
            long bytes = own();
            foreach (ProcessGroup group in groups) bytes += group.BytesSent;
            return bytes;
        };
    }

    private void GatherModel(FitContext fit, TrainingReport report)
    {
        bool saves;
        lock (gate) saves = current == fit && results is not null;
        try
        {
            ShardedModelGather.Run(fit, report, saves ? Save : null);
        }
        catch (Exception error)
        {
            // An elastic job continues with another fit.
            OnFitInterrupted(fit, error);
            throw;
        }

        void Save(IEnumerable<(string Name, Tensor Value)> state) =>
            Try(fit, state, static (self, fit, state) => self.results?.SaveGathered(fit.Model, state));
    }

    private void Begin(FitContext fit)
    {
        steps.Begin(fit);
        int rank = RankOf(fit, place);
        bool isFirst = fit.Generation is null ? rank == 0 && (place.WorldSize > 1 || fit.Strategy.IsMain) : fit.Strategy.IsMain;
        // The counter continues where the previous fit's strategy left it.
        Func<long> sent = BytesSentBy(fit.Strategy);
        long earlier = bytesSent() - sent();
        bytesSent = () => earlier + sent();
        // In an elastic job, another process may have written the same file since the last fit.
        bool opens = recorder is null || fit.Generation is not null;
        if (opens) Open(fit, isFirst ? null : rank);
        metrics!.Hold();
        recorder!.StepOffset = steps.Offset;
        recorder.OnFitStart(fit);
        if (results?.Describe(fit, steps.Offset) is not { } settings || !opens) return;
        if (events is not null) RunResults.AddHyperparameters(events, settings);
    }

    private void Open(FitContext fit, int? rank)
    {
        bool resumes = recorder is not null || fit.Position.TotalSteps > 0 || place.Restarts > 0 || fit.Generation?.Generation > 0;
        bool takesOver = rank is null && metrics is { IsForeign: false };
        Close();
        SystemFiles.Current.CreatePrivateDirectory(run.FullPath);
        if (takesOver) run.InheritMetrics(RankOf(fit, place));
        metrics = new SharedMetricsFile(run, rank, resumes);
        int worldSize = Math.Max(place.WorldSize, fit.Strategy.WorldSize);
        if (rank is null)
        {
            results = new ProgramResults(run, worldSize);
            results.Begin(resumes);
            bool hasOwnEvents = Directory.GetFiles(run.FullPath, $"{RunFiles.EventsPrefix}*").Any(ProgramFiles.IsOpen);
            events = hasOwnEvents ? null : TensorBoardWriter.CreateForRun(run.FullPath);
        }

        IReadOnlyList<ProcessGroup> groups = fit.Strategy.Others.Groups;
        bool endsWithWorker = fit.Generation is null && (groups.Count > 0 || fit.Strategy.WorldSize == 1);
        recorder = new RunRecorder(metrics, () => bytesSent(), endsWithWorker, rank is null ? run : null, events)
        {
            WorldSize = worldSize,
            Transport = groups is [var group, ..] ? group.TransportName : null,
        };
    }

    // Readers find the checkpoints in the run directory by themselves.
    private void NoteCheckpoint(FitContext fit)
    {
        if (results is null || fit.Saved is not var (step, location) || location == run.PathOf(RunFiles.CheckpointFolder)) return;
        run.AddCheckpoint(steps.Offset + step, 0, location);
    }

    private void End(FitContext fit, bool isInterrupted)
    {
        lock (gate)
        {
            if (current != fit) return;
            OnStepBoundary(fit);
            long sent = bytesSent();
            bytesSent = () => sent;
            steps.End(fit, isInterrupted);
            current = null;
        }
    }

    private void Close()
    {
        using TensorBoardWriter? closing = events;
        using SharedMetricsFile? file = metrics;
        ProgramResults? last = results;
        (events, results, metrics, recorder) = (null, null, null, null);
        last?.Flush();
    }

    private void Try<T>(FitContext fit, T argument, Action<ProgramRecorder, FitContext, T> write)
    {
        lock (gate)
        {
            if (current != fit) return;
            try
            {
                write(this, fit, argument);
            }
            catch (Exception error) when (error is IOException or UnauthorizedAccessException or InvalidDataException
                or NotSupportedException or ArgumentException)
            {
                if (!hasWarned) place.Logger.LogWarning("cannot record the run in {Directory}: {Message}", directory, error.Message);
                hasWarned = true;
            }
        }
    }
}
