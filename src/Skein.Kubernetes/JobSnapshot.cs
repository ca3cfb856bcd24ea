using System.Globalization;
using System.Text.RegularExpressions;
using k8s.Models;
using Skein.Hosting.Clusters;

namespace Skein.Kubernetes;

/// <summary>A Job and its pods at one moment, and their meaning as a <see cref="JobStatus"/>.</summary>
/// <param name="Job">Null if the cluster does not have it.</param>
/// <param name="Pods">Its pods, oldest first.</param>
internal sealed partial record JobSnapshot(V1Job? Job, IReadOnlyList<V1Pod> Pods)
{
    private const string Batch = "batch.kubernetes.io/";

    // The Job controller's delay before a replacement doubles from the first to the longest, and cannot be configured.
    private const int FirstBackoffSeconds = 10, LongestBackoffSeconds = 600;

    // Beyond its grace period, a pod that is still terminating has lost its kubelet.
    private static readonly TimeSpan LongestRemoval = TimeSpan.FromSeconds(15);

    /// <summary>The namespace's warning events, oldest first. They are read only while pods are missing.</summary>
    public IReadOnlyList<Corev1Event> Warnings { get; init; } = [];

    /// <summary>Why this snapshot is out of date; null if it is current.</summary>
    public string? Outage { get; init; }

    /// <summary>Whether the Job is known to have been deleted before it ended.</summary>
    private bool WasDeleted { get; init; }

    public bool IsMissingPods => Job is not null && Pods.Count(IsUp) < Job.Spec.Completions;

    public JobStatus Status
    {
        get
        {
            JobStatus status = Interpret() with { Restarts = CountRestarts() };
            return Outage is null ? status : status with { Reason = $"{Outage}; retrying" };
        }
    }

    public static V1ContainerState? StateOf(V1Pod pod) =>
        pod.Status?.ContainerStatuses?.FirstOrDefault(static status => status.Name == JobManifests.Container)?.State;

    /// <summary>Returns this snapshot of a Job that has disappeared while it was followed, with what is known about its end.</summary>
    /// <param name="last">The Job as it was last seen, or null.</param>
    /// <param name="wasJustActive">Whether it had not ended a moment ago.</param>
    public JobSnapshot AfterRemoval(V1Job? last, bool wasJustActive) =>
        this with { Job = last } is { Status.State: JobState.Succeeded or JobState.Failed } ended
            ? ended
            : this with { WasDeleted = wasJustActive };

    private static bool IsUp(V1Pod pod) =>
        pod.Status?.Phase is "Succeeded" || (pod.Status?.Phase is "Running" && pod.DeletionTimestamp() is null);

    private static int NumberIn<T>(T item, string annotation) where T : IMetadata<V1ObjectMeta> =>
        int.TryParse(item.GetAnnotation(annotation), CultureInfo.InvariantCulture, out int number) ? number : 0;

    private static string Sentence(string? reason, string? message) =>
        string.Join(": ", new[] { reason, message }.Where(static part => !string.IsNullOrWhiteSpace(part)))
            .ReplaceLineEndings(" ").TrimEnd('.', ' ');

    [GeneratedRegex(@"for pod \S+/(?<pod>\S+) failed with exit code (?<code>[0-9]{1,3})\b")]
    private static partial Regex PolicyMatch();

    private JobStatus Interpret()
    {
        if (Condition("Complete", "SuccessCriteriaMet") is not null) return new JobStatus(JobState.Succeeded);
        if (Condition("Failed", "FailureTarget") is { } failure) return ExplainFailure(failure);
        if (WasDeleted || Job?.DeletionTimestamp() is not null) return new JobStatus(JobState.Cancelled, "the Job was deleted");
        if (Job is null) return new JobStatus(JobState.Unknown, "the cluster has no such Job; it was deleted, or expired after its end");
        if (Pods.Select(InterpretSidecar).OfType<JobStatus>().MaxBy(static status => status.IsFinal) is { } kept) return kept;
        if (Job.Spec.Suspend is true)
        {
            return Job.GetLabel(JobManifests.QueueLabel) is { } queue
                ? new JobStatus(JobState.Pending, $"waiting for admission by the Kueue queue {queue}")
                : new JobStatus(JobState.Pending, "the Job is suspended");
        }

        bool isRunning = Pods.Count(IsUp) >= Math.Max(1, NumberIn(Job, JobManifests.MinimumPodsAnnotation));
        string? reason = Pods.Select(ExplainLostNode).FirstOrDefault(static lost => lost is not null)
            ?? (IsMissingPods ? ExplainMissingPods(Job) : null);
        return new JobStatus(isRunning ? JobState.Running : JobState.Pending, reason);
    }

    // Kubernetes judges a pod only when all of its containers have ended, which a sidecar that a webhook has added never does.
    private static JobStatus? InterpretSidecar(V1Pod pod)
    {
        if (pod.Status?.Phase is not "Running" || pod.DeletionTimestamp() is not null || HasCondition(pod, "DisruptionTarget", "True")
            || StateOf(pod)?.Terminated is not { ExitCode: var code }
            || pod.Status.ContainerStatuses.FirstOrDefault(static other => other.State?.Running is not null) is not { } sidecar)
        {
            return null;
        }

        return code switch
        {
            0 => NumberIn(pod, $"{Batch}job-completion-index") == 0 ? new JobStatus(JobState.Succeeded) : null,
            _ when !PodFailures.ProgramErrors.Contains(code) => new JobStatus(
                JobState.Pending,
                $"pod {pod.Name()} exited with code {code}, but is not replaced while its container {sidecar.Name} runs: delete the pod"),
            _ => new JobStatus(JobState.Failed, $"pod {pod.Name()} failed") { ExitCode = code },
        };
    }

    private static bool CountsAsRetry(int exitCode) => exitCode is not (0 or PodFailures.Preempted or PodFailures.Left);

    private static bool HasCondition(V1Pod pod, string type, string status) =>
        pod.Status?.Conditions?.Any(condition => condition.Type == type && condition.Status == status) is true;

    // The Job controller replaces a pod only once its kubelet has confirmed its end, because it might otherwise still be running.
    private static string? ExplainLostNode(V1Pod pod)
    {
        if (pod.Status?.Phase is "Succeeded" or "Failed" || pod.Spec?.NodeName is not { } node) return null;
        if (TimeProvider.System.GetUtcNow().UtcDateTime - pod.DeletionTimestamp()?.ToUniversalTime() > LongestRemoval)
        {
            return $"pod {pod.Name()} is stuck terminating on node {node}, and is not replaced until that node answers; if the node is "
                + $"down, run kubectl delete pod {pod.Name()} --namespace {pod.Namespace()} --force";
        }

        // The node controller changes only the first of these.
        return HasCondition(pod, "Ready", "False") && HasCondition(pod, "ContainersReady", "True")
            ? $"pod {pod.Name()} is not ready; its node {node} may be down"
            : null;
    }

    private V1JobCondition? Condition(params string[] types) =>
        Job?.Status?.Conditions?.FirstOrDefault(condition => condition.Status == "True" && types.Contains(condition.Type));

    private JobStatus ExplainFailure(V1JobCondition failure)
    {
        // The message outlives the pod.
        Match match = PolicyMatch().Match(failure.Message ?? "");
        V1Pod? pod = match.Success
            ? Pods.FirstOrDefault(pod => pod.Name() == match.Groups["pod"].Value)
            : Pods.LastOrDefault(static pod => StateOf(pod)?.Terminated?.ExitCode is { } code && CountsAsRetry(code));
        V1ContainerStateTerminated? end = pod is null ? null : StateOf(pod)?.Terminated;
        bool hasFailed = end is { ExitCode: not (PodFailures.Killed or PodFailures.Terminated) };
        string what = hasFailed ? $"pod {pod!.Name()} failed" : "a pod was killed";
        string reason = match.Success ? $"pod {match.Groups["pod"].Value} failed"
            : failure.Reason is "BackoffLimitExceeded" or "MaxFailedIndexesExceeded" or "FailedIndexes"
                ? $"{what} more often than --retries {Job!.Spec.BackoffLimitPerIndex} allows"
            : Sentence(failure.Reason, failure.Message);
        if (end is { Reason: not (null or "Error") }) reason += $" ({Sentence(end.Reason, end.Message)})";
        int? code = match.Success ? int.Parse(match.Groups["code"].Value, CultureInfo.InvariantCulture) : end?.ExitCode;
        bool exceededLimit = end?.Reason == "OOMKilled" || failure.Reason == "DeadlineExceeded";
        return new JobStatus(JobState.Failed, reason) { ExitCode = code, Cause = exceededLimit ? Core.FailureCause.Limit : null };
    }

    private string? ExplainMissingPods(V1Job job)
    {
        V1Pod[] waiting = [.. Pods.Where(static pod => pod.Status?.Phase is null or "Pending" && pod.DeletionTimestamp() is null)];
        if (waiting.Select(ExplainWaiting).FirstOrDefault(static reason => reason is not null) is { } reason) return reason;
        if (waiting.Length + Pods.Count(IsUp) >= job.Spec.Completions) return null;

        // A refusal is out of date once a pod has been created after it, unless no pod has failed: then the rest is still missing.
        V1Pod? lost = Pods.LastOrDefault(pod => !IsUp(pod) && !waiting.Contains(pod));
        if (LastWarning(job.Uid()) is { Reason: "FailedCreate" } refusal && !(refusal.LastTimestamp <= lost?.CreationTimestamp()))
        {
            // The name of the refused pod changes with every attempt.
            return $"the cluster refuses to create its pods: {refusal.Message.Split("is forbidden: ", 2)[^1]}";
        }

        // The Job is about to fail after its program's own error.
        bool endsJob = lost is not null && StateOf(lost)?.Terminated is { ExitCode: var code } && PodFailures.ProgramErrors.Contains(code)
            && !HasCondition(lost, "DisruptionTarget", "True");
        return lost is null || endsJob ? null : ExplainReplacement(lost);
    }

    // The Job controller also counts the failures that the policy ignores, such as evictions.
    private static string ExplainReplacement(V1Pod lost)
    {
        int failures = CountEarlierFailures(lost) + 1;
        int seconds = (int)Math.Min(LongestBackoffSeconds, FirstBackoffSeconds * Math.Pow(2, failures - 1));
        string waiting = $"waiting about {seconds} s for Kubernetes to replace a pod";
        return failures == 1 ? waiting : $"{waiting} that was lost {failures} times; submitting the job again resets this delay";
    }

    private string? ExplainWaiting(V1Pod pod)
    {
        if (pod.Status?.Conditions?.FirstOrDefault(static state => state is { Type: "PodScheduled", Status: "False" }) is { } unscheduled)
        {
            return $"pod {pod.Name()} cannot be scheduled: "
                + Sentence(null, unscheduled.Message?.Split(" preemption:")[0] ?? unscheduled.Reason);
        }

        string? image = pod.Spec.Containers.FirstOrDefault(static container => container.Name == JobManifests.Container)?.Image;
        return StateOf(pod)?.Waiting switch
        {
            { Reason: "ErrImagePull" or "ImagePullBackOff" or "InvalidImageName" or "ErrImageNeverPull" } pull =>
                $"pod {pod.Name()} cannot pull the image {image}: {Sentence(pull.Reason, pull.Message)}",
            { Reason: not (null or "ContainerCreating" or "PodInitializing") } state =>
                $"pod {pod.Name()} cannot start: {Sentence(state.Reason, state.Message)}",
            _ => LastWarning(pod.Uid()) is { Reason: not "FailedScheduling" } warning
                ? $"pod {pod.Name()} cannot start: {Sentence(warning.Reason, warning.Message)}"
                : null,
        };
    }

    private Corev1Event? LastWarning(string uid) => Warnings.LastOrDefault(warning => warning.InvolvedObject?.Uid == uid);

    private int CountRestarts() =>
        Pods.GroupBy(static pod => NumberIn(pod, $"{Batch}job-completion-index")).Sum(static index => index.Max(CountEarlierFailures));

    // Each pod carries the number of its index's earlier failures.
    private static int CountEarlierFailures(V1Pod pod) =>
        NumberIn(pod, $"{Batch}job-index-failure-count") + NumberIn(pod, $"{Batch}job-index-ignored-failure-count");
}
