using System.Diagnostics.CodeAnalysis;
using System.Diagnostics.Metrics;
using Microsoft.Extensions.Diagnostics.HealthChecks;
using Microsoft.Extensions.Hosting;
using Microsoft.Extensions.Logging;
using Microsoft.Extensions.Logging.Abstractions;
using Skein.Data.Records;
using Skein.Edge;
using Skein.Edge.Serving;

namespace Microsoft.Extensions.DependencyInjection;

/// <summary>Registers exported models in an application's services.</summary>
public static class SkeinModelExtensions
{
    // For services without a meter factory, which every host has.
    private static readonly Lazy<Meter> SharedMeter = new(static () => new(ModelMetrics.MeterName));

    /// <summary>
    /// Registers a model of any task as the singleton <see cref="ServedModel"/>, with a health check, under the name <c>default</c>. The
    /// host fails to start if the file cannot be loaded.
    /// </summary>
    /// <inheritdoc cref="AddSkeinModel(IServiceCollection, string, string, ServedModelOptions)"/>
    public static IServiceCollection AddSkeinModel(this IServiceCollection services, string path, ServedModelOptions? options = null) =>
        services.AddSingleton(Prepare(
            services, "default", path, options, ModelVersion.Load, static provider => provider.GetRequiredService<ServedModel>()));

    /// <summary>Registers one of several models of any task. A handler asks for it with <c>[FromKeyedServices(name)]</c>.</summary>
    /// <param name="services">The application's services.</param>
    /// <param name="name">The service's key, and the model's name in logs, metrics and health reports.</param>
    /// <param name="path">A file that <c>skein export</c> wrote. A relative path starts at the content root.</param>
    /// <param name="options">Null for the defaults.</param>
    /// <exception cref="ArgumentException">Another model has the same name, or an option is out of range.</exception>
    public static IServiceCollection AddSkeinModel(
        this IServiceCollection services, string name, string path, ServedModelOptions? options = null)
    {
        Func<IServiceProvider, ServedModel> create = Prepare(
            services, name, path, options, ModelVersion.Load, provider => provider.GetRequiredKeyedService<ServedModel>(name));
        return services.AddKeyedSingleton(name, (provider, _) => create(provider));
    }

    /// <summary>
    /// Registers a table or text model as the singleton <see cref="ServedModel{TRow}"/>, with a health check, under the name of the record
    /// type. The host fails to start if the file cannot be loaded, or if a column has no member that can hold it.
    /// </summary>
    /// <inheritdoc cref="AddSkeinModel{TRow}(IServiceCollection, string, string, ServedModelOptions)"/>
    public static IServiceCollection AddSkeinModel<[DynamicallyAccessedMembers(RecordMember.Kinds)] TRow>(
        this IServiceCollection services, string path, ServedModelOptions? options = null)
    {
        Func<IServiceProvider, ServedModel> create = Prepare(
            services, typeof(TRow).Name, path, options, ModelVersion.Load<TRow>,
            static provider => provider.GetRequiredService<ServedModel<TRow>>().Untyped);
        return services.AddSingleton(provider => new ServedModel<TRow>(create(provider)));
    }

    /// <summary>Registers one of several models for a record type. A handler asks for it with <c>[FromKeyedServices(name)]</c>.</summary>
    /// <inheritdoc cref="EdgePredictor{TRow}" path="/typeparam"/>
    /// <inheritdoc cref="AddSkeinModel(IServiceCollection, string, string, ServedModelOptions)"/>
    public static IServiceCollection AddSkeinModel<[DynamicallyAccessedMembers(RecordMember.Kinds)] TRow>(
        this IServiceCollection services, string name, string path, ServedModelOptions? options = null)
    {
        Func<IServiceProvider, ServedModel> create = Prepare(
            services, name, path, options, ModelVersion.Load<TRow>,
            provider => provider.GetRequiredKeyedService<ServedModel<TRow>>(name).Untyped);
        return services.AddKeyedSingleton(name, (provider, _) => new ServedModel<TRow>(create(provider)));
    }

    // Adds what surrounds a model, and returns its factory.
    private static Func<IServiceProvider, ServedModel> Prepare(
        IServiceCollection services, string name, string path, ServedModelOptions? options, VersionLoader loader,
        Func<IServiceProvider, ServedModel> find)
    {
        ArgumentNullException.ThrowIfNull(services);
        ArgumentException.ThrowIfNullOrEmpty(name);
        ArgumentException.ThrowIfNullOrEmpty(path);
        (options ??= new()).Validate();
        var taken = new TakenName(name);
        if (services.Any(service => service.ServiceType == typeof(TakenName) && taken.Equals(service.ImplementationInstance)))
        {
            throw new ArgumentException($"a model named '{name}' is already registered: give each its own with AddSkeinModel(name, path)");
        }

        services.AddSingleton(taken);
        // The host creates its hosted services before it listens, which loads the model.
        services.AddSingleton<IHostedService>(provider => new ModelService(find(provider).CheckHealth));
        services.AddHealthChecks().Add(
            new HealthCheckRegistration($"skein.{name}", provider => new ModelService(find(provider).CheckHealth), null, ["skein"]));
        return provider =>
        {
            TimeProvider time = provider.GetService<TimeProvider>() ?? TimeProvider.System;
            Meter meter = provider.GetService<IMeterFactory>()?.Create(ModelMetrics.MeterName) ?? SharedMeter.Value;
            return new ServedModel(
                name, Path.GetFullPath(Path.Combine(provider.GetService<IHostEnvironment>()?.ContentRootPath ?? "", path)), loader, options,
                new ModelMetrics(meter, name, time), time,
                provider.GetService<ILoggerFactory>()?.CreateLogger("Skein.Edge.ServedModel") ?? NullLogger.Instance);
        };
    }

    private sealed record TakenName(string Name);

    private sealed class ModelService(Func<HealthCheckResult> check) : IHostedService, IHealthCheck
    {
        public Task StartAsync(CancellationToken cancellationToken) => Task.CompletedTask;

        public Task StopAsync(CancellationToken cancellationToken) => Task.CompletedTask;

        public Task<HealthCheckResult> CheckHealthAsync(HealthCheckContext context, CancellationToken cancellationToken = default) =>
            Task.FromResult(check());
    }
}
