using System.ComponentModel;
using Skein.Hosting.ParameterServers;

// In the namespaces of the types that they extend, so that a program's using directives find them.
#pragma warning disable IDE0161 // Several namespaces in one file.

namespace Skein.ParameterServer
{
    /// <summary>
    /// Provides the obsolete <c>ParameterShard.StartAsync</c> for backward compatibility. Use <c>ShardHost.StartAsync</c> instead.
    /// </summary>
    [EditorBrowsable(EditorBrowsableState.Never)]
    public static class ParameterShardExtensions
    {
        /// <summary>Members of <see cref="ParameterShard"/>.</summary>
        extension(ParameterShard)
        {
            /// <inheritdoc cref="ShardHost.StartAsync"/>
            [Obsolete("Use ShardHost.StartAsync."), EditorBrowsable(EditorBrowsableState.Never)]
            public static Task<ShardHost> StartAsync(ParameterShardOptions options, CancellationToken cancellationToken = default) =>
                ShardHost.StartAsync(options, cancellationToken);
        }
    }
}

namespace Skein.ParameterServer.Control
{
    /// <summary>
    /// Provides the obsolete <c>Coordinator.StartAsync</c> for backward compatibility. Use <c>CoordinatorHost.StartAsync</c> instead.
    /// </summary>
    [EditorBrowsable(EditorBrowsableState.Never)]
    public static class CoordinatorExtensions
    {
        /// <summary>Members of <see cref="Coordinator"/>.</summary>
        extension(Coordinator)
        {
            /// <summary>Starts a coordinator with the secret and the address in its options.</summary>
            [Obsolete("Use CoordinatorHost.StartAsync."), EditorBrowsable(EditorBrowsableState.Never)]
            public static Task<CoordinatorHost> StartAsync(CoordinatorOptions options, CancellationToken cancellationToken = default)
            {
                ArgumentNullException.ThrowIfNull(options);
                ArgumentNullException.ThrowIfNull(options.Secret);
                return CoordinatorHost.StartAsync(options, options.Secret, options.Listen, cancellationToken);
            }
        }
    }
}
