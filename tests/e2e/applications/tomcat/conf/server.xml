<Server port="-1">
  <Service name="Catalina">
    <Connector address="127.0.0.1" port="8080" scheme="https" secure="true" proxyPort="443"/>
    <Engine name="Catalina" defaultHost="localhost">
      <Host name="localhost" appBase="webapps" autoDeploy="false">
        <Context path="/shop" docBase="shop">
          <JarScanner scanClassPath="false"/>
        </Context>
      </Host>
    </Engine>
  </Service>
</Server>
