namespace Skein.Training.CustomLoops.Check;

/// <summary>The result of <c>skein launch --check</c>.</summary>
/// <param name="Verdict">Whether the runs agree: <c>agree</c>, <c>differ</c>, or <c>unknown</c> if the check could not judge.</param>
/// <param name="Message">The result in one sentence.</param>
internal sealed record LoopCheckResult(string Verdict, string Message)
{
    public const string Agree = "agree", Differ = "differ", Unknown = "unknown";

    /// <summary>The comparison that differs: <c>ranks</c>, <c>resume</c> or null. If both differ, it is <c>ranks</c>.</summary>
    public string? Differs { get; init; }

    /// <summary>The first step that differs, from 1; null if none does, or if the program has failed.</summary>
    public long? Step { get; init; }

    /// <summary>The parameters whose gradients differ in that step, the largest difference first.</summary>
    public IReadOnlyList<string> Parameters { get; init; } = [];

    /// <summary>The cause that the runs show, or else the usual ones, each with the line to write.</summary>
    public IReadOnlyList<CheckCause> Causes { get; init; } = [];

    /// <summary>Whether the message is Skein's own refusal of the program, which would end a real run too.</summary>
    internal bool IsRefusal { get; init; }

    /// <summary>Whether the program has failed on one rank, so that the next check may get further, as when its data has arrived.</summary>
    internal bool HasFailedAlone { get; init; }
}
