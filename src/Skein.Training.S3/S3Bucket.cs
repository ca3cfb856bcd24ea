using Amazon.S3;
using Microsoft.Extensions.Logging;

namespace Skein.Training.Checkpointing;

/// <summary>A bucket and the means to send requests to it. Thread-safe.</summary>
/// <param name="client">Sends the requests.</param>
/// <param name="name">The bucket's name.</param>
/// <param name="address">The <c>s3://</c> URL that messages show.</param>
/// <param name="timeouts">The limits of an ordinary operation.</param>
/// <param name="logger">Receives a warning when an operation has to wait for the server.</param>
internal sealed class S3Bucket(IAmazonS3 client, string name, string address, S3Timeouts timeouts, ILogger logger)
{
    public IAmazonS3 Client => client;

    public string Name => name;

    public string Address => address;

    public S3Timeouts Timeouts => timeouts;

    public ILogger Logger => logger;

    /// <summary>True once a request has succeeded, which shows that the endpoint is right.</summary>
    public bool HasAnswered { get; set; }

    /// <summary>Sends a request as an operation of its own, with retries.</summary>
    /// <exception cref="IOException">The request failed.</exception>
    public Task<T> SendAsync<T>(Func<S3Retry.Attempt, Task<T>> request, S3Timeouts? limits = null) =>
        new S3Retry(this, limits ?? timeouts).SendAsync(request);
}
