namespace Skein.Jobs;

// The options of local SGD whose workers are serverless functions. Without them, job.json trains the same model on processes.
public sealed partial record JobSpec
{
    /// <summary>The URL of a <c>skein function</c> deployment, whose invocations replace the worker processes.</summary>
    [JobOption(
        HelpGroup.Functions, Effect.Placement, "--functions", "URL",
        "Run the workers as invocations of skein function at this URL; needs --storage", IsRecorded = false)]
    public string? Functions { get; init; }

    /// <summary>A folder or bucket URL that the driver and the functions share.</summary>
    [JobOption(
        HelpGroup.Functions, Effect.Placement, "--storage", "DIR", "Folder or URL (s3://, az://) through which functions exchange models",
        Needs = "--functions URL", IsPath = true, IsRecorded = false)]
    public string? Storage { get; init; }

    /// <summary>The platform's time limit for one invocation, in seconds.</summary>
    [JobOption(
        HelpGroup.Functions, Effect.Placement, "--function-timeout", "SECONDS",
        "Time limit of one invocation; longer rounds take several [default: 300]", AtLeast = 0.001, AtMost = 86_400,
        Needs = "--functions URL", IsRecorded = false)]
    public double? FunctionTimeout { get; init; }

    /// <summary>The price of running one function for a second.</summary>
    [JobOption(
        HelpGroup.Functions, Effect.Observation, "--function-price", "PRICE", "Price of one function-second, for the reported cost",
        AtLeast = 0, Needs = "--functions URL", IsRecorded = false)]
    public double? FunctionPrice { get; init; }

    /// <summary>The price of running one worker process for a second.</summary>
    [JobOption(
        HelpGroup.Functions, Effect.Observation, "--process-price", "PRICE",
        "Price of one process-second, to compare [default: --function-price]", AtLeast = 0, Needs = "--function-price", IsRecorded = false)]
    public double? ProcessPrice { get; init; }
}
