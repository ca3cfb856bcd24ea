using Amazon.Runtime;
using Amazon.S3;
using Skein.TestKit;

namespace Skein.Training.Tests;

/// <summary>One S3 server for the tests of a class; each test uses its own prefix.</summary>
public sealed class S3Fixture : IAsyncLifetime
{
    private S3Server? server;

    /// <summary>The server. Skips the test if it is not installed.</summary>
    public S3Server Server
    {
        get
        {
            Assert.SkipWhen(server is null, S3Server.Missing);
            return server;
        }
    }

    /// <summary>Creates a client without the SDK's own retries, so that a test counts those of Skein.</summary>
    public static AmazonS3Client Client(Uri endpoint, string secretKey = S3Server.SecretKey, TimeSpan? timeout = null) =>
        new(new BasicAWSCredentials(S3Server.AccessKey, secretKey), Configure(endpoint, timeout));

    /// <summary>Returns the settings of a <see cref="Client"/>.</summary>
    public static AmazonS3Config Configure(Uri endpoint, TimeSpan? timeout = null) => new()
    {
        ServiceURL = endpoint.AbsoluteUri,
        ForcePathStyle = true,
        MaxErrorRetry = 0,
        Timeout = timeout ?? TimeSpan.FromMinutes(5),
        RequestChecksumCalculation = RequestChecksumCalculation.WHEN_REQUIRED,
        ResponseChecksumValidation = ResponseChecksumValidation.WHEN_REQUIRED,
    };

    public async ValueTask InitializeAsync() => server = await S3Server.StartAsync();

    public ValueTask DisposeAsync() => server?.DisposeAsync() ?? default;
}
