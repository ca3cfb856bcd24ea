using Azure;
using Azure.Identity;
using Microsoft.Identity.Client;

namespace Skein.Training.Azure;

/// <summary>Tells an outage of the identity service from credentials that are missing or wrong.</summary>
internal static class AzureSignIn
{
    /// <summary>Returns whether a failure to get a token may pass.</summary>
    public static bool IsOutage(AuthenticationFailedException error)
    {
        Exception[] causes = [.. ListCauses(error)];
        if (causes.Any(IsBusy)) return true;
        // Outside Azure, the source of managed identities is unreachable too, or a proxy answers for it with an error.
        if (error is CredentialUnavailableException) return false;
        return causes.Any(static cause => StatusOf(cause) is 408 or >= 500 || IsBrokenConnection(cause));
    }

    private static IEnumerable<Exception> ListCauses(Exception error)
    {
        if (error is AggregateException several) return several.InnerExceptions.SelectMany(ListCauses);
        return error.InnerException is { } cause ? ListCauses(cause).Prepend(error) : [error];
    }

    // The source of managed identities answers 410 during its updates. For a slow az, azd or PowerShell, the SDK has only a message.
    private static bool IsBusy(Exception cause) =>
        StatusOf(cause) is 410 or 429 || cause.Message.Contains("authentication timed out", StringComparison.Ordinal);

    private static int? StatusOf(Exception cause) =>
        (cause as MsalServiceException)?.StatusCode ?? (cause as RequestFailedException)?.Status;

    private static bool IsBrokenConnection(Exception cause) => cause switch
    {
        // A certificate or a workload's token that is not there.
        FileNotFoundException or DirectoryNotFoundException => false,
        RequestFailedException { Status: 0 } or MsalServiceException { ErrorCode: MsalError.RequestTimeout } => true,
        _ => cause is HttpRequestException or IOException or TimeoutException or OperationCanceledException,
    };
}
