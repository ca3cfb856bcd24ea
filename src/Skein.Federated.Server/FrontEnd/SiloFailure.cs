using Microsoft.Extensions.Logging;

namespace Skein.Federated.Server.FrontEnd;

/// <summary>Turns a fatal error of the silo into an exception. Orleans' own handler would end the whole program. Thread-safe.</summary>
internal sealed class SiloFailure(ILogger logger) : IFatalErrorHandler
{
    private readonly TaskCompletionSource<FederatedException> failure = new(TaskCreationOptions.RunContinuationsAsynchronously);

    /// <summary>Completes with the error once the silo has failed.</summary>
    public Task<FederatedException> Error => failure.Task;

    public bool IsUnexpected(Exception exception) => true;

    public void OnFatalException(object? sender = null, string? context = null, Exception? exception = null)
    {
        var error = new FederatedException(
            exception is null
                ? "this coordinator process was declared dead by the others, for example after a pause or a network outage, and has "
                    + "stopped serving; no state is lost: restart it to rejoin"
                : $"this coordinator process has failed in {context} ({exception.Message}); no state is lost: restart it",
            exception);
        Fail(error);
    }

    /// <summary>Stops this process's server with an error that no retry can cure.</summary>
    public void Fail(FederatedException error)
    {
        if (failure.TrySetResult(error)) logger.LogError("this coordinator process stops serving devices");
    }
}
